"""A key can do what its user can, within its buckets, its organization and the gateway's export rule."""

import os
import subprocess
from urllib.parse import urlsplit

import harness
from boto3.s3.transfer import TransferConfig
from harness import (
    ALICE,
    BOB,
    CERTIFICATE,
    MOUNT,
    SHARED,
    Gateway,
    code_of,
    data,
    fb,
    fb_refuses,
    new_bucket,
    prepare,
    read,
    refused,
    run,
    sh,
    tree,
    until,
)

PARTS = TransferConfig(multipart_threshold=1)
sh(f"echo team:x:3000:alice,bob >>/etc/group; echo 127.0.0.1 named.s3.lab >>/etc/hosts; mkdir -m 1777 {MOUNT}/buckets")
alice_key, bob_key = prepare()
gateway = Gateway(7480, "--new-buckets", "demo/buckets", "--domain", "s3.lab")
alice, bob = gateway.client(alice_key), gateway.client(bob_key)


def keys(s3, bucket, **more):
    return [found["Key"] for found in s3.list_objects_v2(Bucket=bucket, **more).get("Contents", [])]


def check_a_key_for_a_prefix_reaches_nothing_else():
    new_bucket("runs")
    alice.put_object(Bucket="runs", Key="run8/f", Body=b"other")
    key = fb("s3 key create --user alice --bucket runs/run7/")
    narrow, inside, outside = gateway.client(key), {"Bucket": "runs", "Key": "run7/f"}, {"Bucket": "runs", "Key": "run8/f"}
    narrow.head_bucket(Bucket="runs")
    narrow.create_bucket(Bucket="runs")
    narrow.put_object(**inside, Body=b"mine")
    assert keys(narrow, "runs", Prefix="run7/") == ["run7/f"] and read(narrow, "runs", "run7/f") == b"mine"
    for call in (narrow.get_object, narrow.put_object, narrow.delete_object, narrow.get_object_tagging, narrow.create_multipart_upload):
        refused("AccessDenied", call, **outside)
    for call in (narrow.list_objects, narrow.list_objects_v2, narrow.list_object_versions, narrow.list_multipart_uploads):
        refused("AccessDenied", call, Bucket="runs")
        refused("AccessDenied", call, Bucket="runs", Prefix="run")
    refused("AccessDenied", narrow.copy_object, **inside, CopySource=outside)
    refused("AccessDenied", narrow.copy_object, **outside, CopySource=inside)
    upload = narrow.create_multipart_upload(**inside)["UploadId"]
    refused("AccessDenied", narrow.upload_part_copy, **inside, UploadId=upload, PartNumber=1, CopySource=outside)
    narrow.abort_multipart_upload(**inside, UploadId=upload)
    refused("AccessDenied", narrow.delete_objects, Bucket="runs", Delete={"Objects": [{"Key": "run7/f"}, {"Key": "run8/f"}]})
    assert code_of(narrow.get_object, Bucket="runs", Key="run7/../run8/f") != "ok"
    assert keys(narrow, "runs", Prefix="run7/", StartAfter="a") == ["run7/f"]
    assert keys(alice, "runs") == ["run7/f", "run8/f"]
    fb_refuses("s3 key create --user alice --bucket runs/../x", "no key can have this prefix")
    fb("s3 bucket remove runs")
    fb("s3 bucket add runs demo/runs")
    until("the key does not open the new bucket", lambda: code_of(narrow.get_object, **inside) == "AccessDenied")


def check_a_team_shares_a_bucket_with_modes():
    sh(f"install -d -g team -m 2770 {MOUNT}/teamwork")
    fb_refuses("s3 bucket add teamwork demo/teamwork --directory-mode 2770", "chmod g+s")
    fb("s3 bucket add teamwork demo/teamwork --file-mode 660 --directory-mode 770")
    alice.put_object(Bucket="teamwork", Key="d/a", Body=b"a")
    bob.upload_file(str(CERTIFICATE), "teamwork", "d/b", Config=PARTS)
    assert sh(f"cd {MOUNT}/teamwork; stat -c %a:%G d d/a d/b | xargs") == "2770:team 660:team 660:team"
    for mode, expected in (("644", "660"), ("600", "600")):
        sh(f"chmod {mode} {MOUNT}/teamwork/d/a")
        source, place = {"Bucket": "teamwork", "Key": "d/a"}, {"Bucket": "teamwork", "Key": "parts"}
        alice.copy_object(Bucket="teamwork", Key="whole", CopySource=source)
        place["UploadId"] = alice.create_multipart_upload(**place)["UploadId"]
        etag = alice.upload_part_copy(**place, PartNumber=1, CopySource=source)["CopyPartResult"]["ETag"]
        alice.complete_multipart_upload(**place, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})
        assert sh(f"cd {MOUNT}/teamwork; stat -c %a whole parts | xargs; rm whole parts") == f"{expected} {expected}"
    bob.delete_object(Bucket="teamwork", Key="d/a")
    alice.delete_object(Bucket="teamwork", Key="d/b")
    assert keys(alice, "teamwork") == []


def check_a_renewed_certificate_is_served_without_a_restart():
    chain, private = SHARED / "renewed.crt", SHARED / "renewed.key"
    renew = f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=new -keyout {private} -out {chain} -days"
    sh(f"{renew} 3")
    flags = f"--hosts $HOSTS --key {harness.CREDENTIAL} --listen 127.0.0.1:7499 --metrics 127.0.0.1:9499 --certificate {chain} --private-key {private}"
    with subprocess.Popen(f"exec forebay-s3 {flags} 2>{SHARED}/renewed.txt", shell=True) as server:
        try:
            for is_renewed in (False, True):
                if is_renewed:
                    sh(f"{renew} 20000")
                until("the new certificate", lambda: sh(f"curl -s --cacert {chain} --resolve new:7499:127.0.0.1 https://new:7499/-/ready -w %{{http_code}} -o /dev/null || true") == "200")
                end = sh(f'date +%s -d "$(openssl x509 -enddate -noout -in {chain} | cut -d = -f 2)"')
                assert f"forebay_s3_certificate_end_timestamp_seconds {end}" in sh("curl -s 127.0.0.1:9499/metrics")
            chain.write_text("half written")
            until("the warning", lambda: sh(f"curl -sk https://127.0.0.1:7499/-/ready >/dev/null; grep -c 'stays in use' {SHARED}/renewed.txt || true") == "1")
        finally:
            server.kill()


def check_a_private_file_stays_private_after_its_owner_has_read_it():
    directory, body = new_bucket("shared", mode=0o1777), data(1, 100_000)
    secret = {"Bucket": "shared", "Key": "secret"}
    etag = alice.put_object(**secret, Body=body)["ETag"]
    (directory / "secret").chmod(0o600)
    fb("fs snapshot create demo first")
    fb("s3 bucket add earlier demo/shared --snapshot first")
    for bucket in ("shared", "earlier"):
        source = {"Bucket": bucket, "Key": "secret"}
        assert read(alice, bucket, "secret") == body
        refused("AccessDenied", bob.get_object, **source)
        refused("403", bob.head_object, **source)
        refused("AccessDenied", bob.get_object_tagging, **source)
        refused("AccessDenied", bob.copy_object, Bucket="shared", Key="mine", CopySource=source)
        upload = bob.create_multipart_upload(Bucket="shared", Key="mine")["UploadId"]
        refused("AccessDenied", bob.upload_part_copy, Bucket="shared", Key="mine", UploadId=upload, PartNumber=1, CopySource=source)
        refused("NoSuchUpload", alice.abort_multipart_upload, Bucket="shared", Key="mine", UploadId=upload)
        assert "Uploads" not in alice.list_multipart_uploads(Bucket="shared")
        bob.abort_multipart_upload(Bucket="shared", Key="mine", UploadId=upload)
        assert bob.list_objects_v2(Bucket=bucket)["Contents"][0]["ETag"] != etag, "an MD5 would confirm a guess"
    refused("AccessDenied", bob.put_object, **secret)
    refused("AccessDenied", bob.delete_object, **secret)
    alice.put_object(**secret, Body=b"new")
    refused("AccessDenied", bob.get_object, **secret)
    assert tree(directory) == ["secret"] and read(alice, "earlier", "secret") == body
    refused("AccessDenied", alice.put_object, Bucket="earlier", Key="x")
    alice.copy_object(**secret, CopySource={"Bucket": "earlier", "Key": "secret"})
    assert read(alice, "shared", "secret") == body
    fb("fs snapshot delete demo first")
    until("the snapshot is gone", lambda: code_of(alice.list_objects_v2, Bucket="earlier") == "NoSuchBucket")


def check_an_overwrite_opens_a_file_to_nobody_whom_it_refused():
    directory = new_bucket("replaced")
    sh(f"cd {directory}; chown alice:team .; chmod 2775 .")
    refusals = {
        "acl": "chmod 755 acl; setfacl -m u:bob:- acl",
        "group": "chgrp alice group; chmod 640 group",
        "mask": "chmod 600 mask; setfacl -m u:root:r mask",
        "foreign-group": "chgrp root foreign-group; chmod 640 foreign-group",
        "foreign-acl": "chown root foreign-acl; setfacl -m u:bob:- foreign-acl",
    }
    for key, refusal in refusals.items():
        where = {"Bucket": "replaced", "Key": key}
        alice.put_object(**where, Body=b"old")
        sh(f"cd {directory}; {refusal}")
        before = sh(f"getfacl -p {directory}/{key}")
        alice.copy_object(**where, CopySource=where, MetadataDirective="REPLACE")
        refused("AccessDenied", bob.get_object, **where)
        alice.put_object(**where, Body=b"new")
        refused("AccessDenied", bob.get_object, **where)
        assert read(alice, "replaced", key) == b"new"
        assert key.startswith("foreign") or sh(f"getfacl -p {directory}/{key}") == before
    alice.put_object(Bucket="replaced", Key="open", Body=b"old")
    bob.put_object(Bucket="replaced", Key="open", Body=b"new")
    assert read(alice, "replaced", "open") == b"new"


def check_the_acl_private_closes_an_object_however_it_is_made():
    directory = new_bucket("canned")
    sh(f"cd {directory}; install -d -o alice shared; setfacl -m d:u:bob:rw shared")
    for key in ("open", "replaced", "parts-replaced", "itself"):
        alice.put_object(Bucket="canned", Key=key, Body=b"old")
    for key in ("new", "replaced", "shared/new"):
        alice.put_object(Bucket="canned", Key=key, Body=b"x", ACL="private")
    for key in ("parts", "parts-replaced"):
        alice.upload_file("/etc/passwd", "canned", key, {"ACL": "private"}, Config=PARTS)
    for key, source in (("copy", "open"), ("itself", "itself")):
        alice.copy_object(Bucket="canned", Key=key, CopySource=f"canned/{source}", ACL="private")
    for key in ("new", "replaced", "shared/new", "parts", "parts-replaced", "copy", "itself"):
        assert (directory / key).stat().st_mode & 0o777 == 0o600, key
        refused("AccessDenied", bob.get_object, Bucket="canned", Key=key)
    assert read(bob, "canned", "open") == b"old"


def check_a_copy_gives_its_group_neither_a_mask_nor_the_rights_of_another_group():
    directory = new_bucket("masked")
    sh(f"cd {directory}; chown alice:team .; chmod 2755 .")
    sources = {"mask": "chmod 600 mask; setfacl -m u:root:r mask", "group": "chgrp alice group; chmod 640 group"}
    for key, refusal in sources.items():
        alice.put_object(Bucket="masked", Key=key, Body=b"x")
        sh(f"cd {directory}; {refusal}")
        alice.copy_object(Bucket="masked", Key=f"{key}-copy", CopySource=f"masked/{key}")
        alice.copy({"Bucket": "masked", "Key": key}, "masked", f"{key}-parts", Config=PARTS)
        for copy in (f"{key}-copy", f"{key}-parts"):
            refused("AccessDenied", bob.get_object, Bucket="masked", Key=copy)


def check_a_directory_with_settings_of_its_own_outlives_its_objects():
    directory = new_bucket("pruned", mode=0o1777)
    changes = ["acl", "bucket", "default", "group", "mode", "quota"]
    for name in [*changes, "old/moved", "plain"]:
        alice.put_object(Bucket="pruned", Key=f"{name}/x", Body=b"x")
    sh(f"cd {directory}; chmod 700 mode; chgrp team group; setfacl -m u:bob:- acl; setfacl -m d:o::- default")
    sh(f"cd {directory}; mv old/moved .; rmdir old; cp -a plain copy")
    fb("fs quota set demo --path /pruned/quota --hard-limit 10MiB")
    fb("s3 bucket add nested demo/pruned/bucket")
    assert keys(alice, "nested") == ["x"]
    for name in [*changes, "moved", "copy", "plain"]:
        alice.delete_object(Bucket="pruned", Key=f"{name}/x")
    assert tree(directory) == sorted([*changes, "moved", "copy"])
    for name in ("acl", "default", "mode"):
        alice.put_object(Bucket="pruned", Key=f"{name}/y", Body=b"y")
        refused("AccessDenied", bob.get_object, Bucket="pruned", Key=f"{name}/y")


def check_groups_and_acls_of_directories_decide():
    directory = new_bucket("project")
    sh(f"cd {directory}; install -d -o alice -g team -m 2770 team; install -d -o alice -m 700 closed; touch closed/x")
    sh(f"cd {directory}; install -d -o alice -m 700 listed; setfacl -m u:bob:rwx -m d:u:alice:rw- listed")
    for key in ("team/a/b", "listed/c"):
        bob.put_object(Bucket="project", Key=key, Body=b"x")
        assert read(alice, "project", key) == b"x"
    bob.upload_file("/etc/passwd", "project", "team/parts", Config=PARTS)
    assert [(directory / name).stat().st_gid for name in ("team/a/b", "team/parts")] == [3000, 3000]
    assert keys(bob, "project") == ["listed/c", "team/a/b", "team/parts"]
    refused("AccessDenied", bob.list_objects_v2, Bucket="project", Prefix="closed/")
    refused("AccessDenied", bob.get_object, Bucket="project", Key="closed/x")
    refused("AccessDenied", bob.put_object, Bucket="project", Key="top")
    refused("AccessDenied", bob.create_multipart_upload, Bucket="project", Key="top")
    fb("s3 bucket add inner demo/project/closed")
    refused("AccessDenied", bob.list_objects_v2, Bucket="inner")


def check_a_key_is_confined_expires_and_can_be_revoked():
    new_bucket("named")
    alice.put_object(Bucket="named", Key="k", Body=b"x")
    key = fb("s3 key create --user alice --bucket named --ro")
    confined, brief = gateway.client(key), gateway.client(fb("s3 key create --user alice --expires 1s"))
    assert read(confined, "named", "k") == b"x" and len(confined.list_buckets()["Buckets"]) == 1
    refused("AccessDenied", confined.put_object, Bucket="named", Key="k")
    refused("AccessDenied", confined.list_objects_v2, Bucket="project")
    writer = gateway.client(fb("s3 key create --user alice --bucket named"))
    refused("AccessDenied", writer.copy_object, Bucket="named", Key="c", CopySource="shared/secret")
    refused("SignatureDoesNotMatch", gateway.client({**key, "secret": "x" * 40}).list_buckets)
    refused("AccessDenied", gateway.client(fb("s3 key create --user 4242")).list_buckets)
    assert gateway.send("GET", "/named/k")[0] == 403
    fb(f"s3 key revoke {key['id']}")
    for client in (confined, brief):
        until("the key is refused", lambda client=client: code_of(client.list_buckets) == "InvalidAccessKeyId")
    for shown in (str(fb("s3 key list")), str(fb("events")), gateway.log.read_text()):
        assert alice_key["secret"] not in shown and key["secret"] not in shown
    fb_refuses("s3 key create --user root", "cannot act as root")
    fb_refuses("s3 bucket add named demo", "exists")
    fb_refuses("s3 bucket add Named demo", "not a bucket name")
    fb_refuses("s3 bucket add other demo/none", "demo/none")
    fb_refuses("s3 bucket add other demo/named/..", "plain path")


def check_presigned_urls_and_host_names():
    url = urlsplit(alice.generate_presigned_url("put_object", {"Bucket": "named", "Key": "given"}))
    assert gateway.send("PUT", f"{url.path}?{url.query}", b"", {"x-amz-copy-source": "shared/secret"})[0] == 403
    assert gateway.send("PUT", f"{url.path}?{url.query}", b"sent")[0] == 200
    by_name = harness.client("https://s3.lab:7480", alice_key, s3={"addressing_style": "virtual"})
    assert read(by_name, "named", "given") == b"sent"


def check_users_create_private_buckets():
    tagged = {"Tags": [{"Key": "a", "Value": "b"}]}
    refused("NotImplemented", bob.create_bucket, Bucket="of-bob", CreateBucketConfiguration=tagged)
    bob.create_bucket(Bucket="of-bob")
    bob.put_object(Bucket="of-bob", Key="a/b")
    refused("BucketAlreadyExists", alice.create_bucket, Bucket="of-bob")
    refused("AccessDenied", alice.list_objects_v2, Bucket="of-bob")
    assert ["of-bob" in str(s3.list_buckets()["Buckets"]) for s3 in (alice, bob)] == [False, True]
    assert (MOUNT / "buckets/of-bob/a/b").stat().st_uid == BOB
    refused("BucketNotEmpty", bob.delete_bucket, Bucket="of-bob")
    refused("AccessDenied", alice.delete_bucket, Bucket="named")
    bob.delete_object(Bucket="of-bob", Key="a/b")
    bob.create_multipart_upload(Bucket="of-bob", Key="unfinished")
    bob.delete_bucket(Bucket="of-bob")
    assert tree(MOUNT / "buckets") == []


def check_organizations_have_their_own_buckets_keys_and_gateways():
    admin, serving, node = (SHARED / f"{name}.key" for name in ("admin", "serving", "node"))
    fb("org create lab --capacity 1GiB")
    fb(f"credential create lab-admin --role org-admin --org lab --file {admin}")
    fb("fs create lab --capacity 100MiB", key=admin)
    fb(f"credential create lab-gateway --role gateway --fs lab --file {serving}", key=admin)
    fb("s3 bucket add of-lab lab", key=admin)
    key = fb("s3 key create --user alice", key=admin)
    assert [found["id"] for found in fb("s3 key list", key=admin)] == [key["id"]]
    fb_refuses("s3 bucket remove named", "bucket 'named'", key=admin)
    fb_refuses(f"s3 key revoke {alice_key['id']}", "own organization", key=admin)
    fb_refuses("s3 key create --user alice --org root", "own organization", key=admin)
    fb_refuses("fs show none", "there are: lab", key=admin)
    theirs = Gateway(7481, key=serving)
    assert keys(theirs.client(key), "of-lab") == []
    refused("NoSuchBucket", theirs.client(key).list_objects_v2, Bucket="named")
    refused("NoSuchBucket", alice.list_objects_v2, Bucket="of-lab")
    refused("InvalidAccessKeyId", theirs.client(alice_key).list_buckets)
    refused("InvalidAccessKeyId", gateway.client(key).list_buckets)
    fb("s3 bucket remove of-lab", key=admin)
    until("the gateway lets go", lambda: harness.forebay("fs delete lab --yes", key=admin).returncode == 0)
    theirs.stop()
    fb(f"credential create nodes --role node --fs demo --file {node}")
    command = ["forebay-s3", "--hosts", os.environ["HOSTS"], "--key", node, "--listen", "127.0.0.1:7482", "--plain-http"]
    assert "--role gateway" in subprocess.run(command, capture_output=True, text=True, timeout=60, check=False).stderr


def check_the_export_rule_applies():
    first = fb("fs access list demo")[0]["rule"]
    fb(f"fs access add demo --credential gateway --ro --path /named --users {ALICE} --before {first}")
    until("bob is refused", lambda: code_of(bob.list_objects_v2, Bucket="named") == "AccessDenied")
    assert read(alice, "named", "k") == b"x"
    refused("AccessDenied", alice.put_object, Bucket="named", Key="k")
    refused("AccessDenied", alice.list_objects_v2, Bucket="project")


run(globals())

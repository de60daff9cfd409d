"""Objects and files are the same thing."""

import base64
import contextlib
import hashlib
import http.client
import json
import os
import zlib
from concurrent.futures import ThreadPoolExecutor
from urllib.request import urlopen

from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from harness import (
    ALICE,
    BOB,
    KIB,
    MIB,
    Gateway,
    code_of,
    counted,
    data,
    fb,
    new_bucket,
    prepare,
    read,
    refused,
    run,
    sh,
    tree,
    until,
)

alice, bob = prepare()
first, second = Gateway(7480, "--metrics", "127.0.0.1:9443"), Gateway(7481, "--access-log", tls=False)
s3, other = first.client(alice), second.client(alice)


def etag(bucket, key):
    return s3.head_object(Bucket=bucket, Key=key)["ETag"]


def check_every_size_is_the_same_on_a_mount_and_on_another_gateway():
    directory = new_bucket("sizes")
    for size in (0, 1, 16 * KIB + 1, MIB, 9 * MIB + 7):
        body, key = data(size, size), f"a b/é+%&/{size}"
        for writer, reader in ((s3, other), (other, s3)):
            assert writer.put_object(Bucket="sizes", Key=key, Body=body)["ETag"] == f'"{hashlib.md5(body).hexdigest()}"'
            assert read(reader, "sizes", key) == body == (directory / key).read_bytes()
        found = (directory / key).stat()
        assert (found.st_uid, found.st_gid, found.st_mode & 0o777, found.st_nlink) == (ALICE, ALICE, 0o644, 1)
    for wanted, part in (("0-0", slice(0, 1)), (f"{MIB - 1}-", slice(MIB - 1, None)), ("-5", slice(-5, None))):
        assert read(s3, "sizes", key, Range=f"bytes={wanted}") == body[part]
    refused("InvalidRange", s3.get_object, Bucket="sizes", Key=key, Range=f"bytes={size}-")
    assert len(tree(directory)) == 7


def check_headers_tags_and_checksums_are_kept_and_copied():
    new_bucket("headers")
    place, body = {"Bucket": "headers", "Key": "k"}, data(1, 3 * MIB)
    given = {"ContentType": "text/csv", "CacheControl": "no-cache", "Metadata": {"mtime": "12.5"}}
    put = s3.put_object(**place, Body=body, Tagging="a=b&c=d%20e", ChecksumAlgorithm="SHA256", **given)
    before = counted("chunk_written_bytes")
    s3.copy_object(Bucket="headers", Key="d/copy", CopySource=place)
    assert counted("chunk_written_bytes") - before < MIB
    for key in ("k", "d/copy"):
        found = other.get_object(Bucket="headers", Key=key, ChecksumMode="ENABLED")
        assert found["Body"].read() == body and given.items() <= found.items()
        assert (found["ETag"], found["ChecksumSHA256"]) == (put["ETag"], put["ChecksumSHA256"])
        assert s3.get_object_tagging(Bucket="headers", Key=key)["TagSet"][1] == {"Key": "c", "Value": "d e"}
    s3.copy_object(**place, CopySource=place, MetadataDirective="REPLACE", Metadata={"new": "1"})
    assert s3.head_object(**place)["Metadata"] == {"new": "1"} and read(s3, "headers", "k") == body
    assert s3.get_object(**place, ResponseContentType="a/b")["ContentType"] == "a/b"
    refused("304", s3.get_object, **place, IfNoneMatch=put["ETag"])
    refused("PreconditionFailed", s3.get_object, **place, IfMatch='"0"')


def check_only_a_change_of_the_data_changes_the_etag():
    directory = new_bucket("etags")
    fb(f"fs tier attach demo cold file://{os.environ['COLD']}")
    s3.put_object(Bucket="etags", Key="put", Body=data(2, MIB), ContentEncoding="gzip")
    sh(f"head -c 1M /dev/urandom >{directory}/written", ALICE)
    for name in ("put", "written"):
        before, content = etag("etags", name), (directory / name).read_bytes()
        assert before.endswith('-1"') == (name == "written")
        (directory / name).chmod(0o640)
        fb(f"fs evict demo /etags/{name}")
        assert etag("etags", name) == before and read(other, "etags", name) == content and etag("etags", name) == before
        old = (directory / name).stat()
        sh(f"printf y | dd of={directory}/{name} conv=notrunc status=none", ALICE)
        os.utime(directory / name, ns=(old.st_atime_ns, old.st_mtime_ns))
        assert etag("etags", name) != before
        sh(f"printf x | dd of={directory}/{name} conv=notrunc status=none", ALICE)
        changed = s3.head_object(Bucket="etags", Key=name)
        assert changed["ETag"] != before and changed["ETag"].endswith('-1"') and "ContentEncoding" not in changed
        assert changed["ETag"] in [found["ETag"] for found in s3.list_objects_v2(Bucket="etags")["Contents"]]


def check_directories_come_and_go_with_their_keys():
    directory = new_bucket("dirs")
    sh(f"mkdir {directory}/made; ln -s /etc {directory}/link", ALICE)
    for key in ("a/b/c", "kept/", "kept/x", "made/x"):
        s3.put_object(Bucket="dirs", Key=key)
    for key in ("a/b", "a/b/c/d", "a/b/c/", "link/passwd", "link"):
        refused("ObjectNameConflict", s3.put_object, Bucket="dirs", Key=key)
    for key in ("a/", "a", "a/b/c/d", "made/", "link", "link/passwd"):
        refused("NoSuchKey", s3.get_object, Bucket="dirs", Key=key)
    refused("InvalidArgument", s3.put_object, Bucket="dirs", Key="data/", Body=b"x")
    s3.delete_objects(Bucket="dirs", Delete={"Objects": [{"Key": key} for key in ("a/b/c", "kept/x", "made/x", "no/such")]})
    assert tree(directory) == ["kept", "link", "made"] and read(s3, "dirs", "kept/") == b""
    s3.put_object(Bucket="dirs", Key="kept/y")
    s3.delete_object(Bucket="dirs", Key="kept/")
    refused("404", s3.head_object, Bucket="dirs", Key="kept/")
    s3.delete_object(Bucket="dirs", Key="kept/y")
    assert tree(directory) == ["link", "made"]
    # A client must find what a listing names, also if that is the empty directory of a job.
    assert s3.list_objects_v2(Bucket="dirs", Delimiter="/")["CommonPrefixes"] == [{"Prefix": "made/"}]
    assert s3.head_object(Bucket="dirs", Key="made/")["ContentLength"] == 0 and read(s3, "dirs", "made/") == b""
    refused("404", s3.head_object, Bucket="dirs", Key="link/")


def check_a_put_succeeds_while_others_remove_its_directories():
    directory = new_bucket("churn")

    def churn(number):
        for _ in range(6):
            (s3, other)[number % 2].put_object(Bucket="churn", Key=f"a/b/{number}", Body=b"x")
            (s3, other)[number % 2].delete_object(Bucket="churn", Key=f"a/b/{number}")

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(churn, range(4)))
    assert tree(directory) == []


def check_one_of_16_conditional_puts_wins():
    directory, condition = new_bucket("race"), {"IfNoneMatch": "*"}
    for turn in range(3):
        bodies = [b"%d of %d" % (number, turn) for number in range(16)]
        with ThreadPoolExecutor(16) as pool:
            calls = [((s3, other)[number % 2].put_object, body) for number, body in enumerate(bodies)]
            tasks = [pool.submit(code_of, put, Bucket="race", Key="d/k", Body=body, **condition) for put, body in calls]
        codes = [task.result() for task in tasks]
        assert sorted(codes) == ["PreconditionFailed"] * 15 + ["ok"], codes
        assert read(s3, "race", "d/k") == bodies[codes.index("ok")]
        condition = {"IfMatch": etag("race", "d/k")}
    with (directory / "d/k").open("ab", buffering=0) as writer:
        refused("ConditionalRequestConflict", s3.put_object, Bucket="race", Key="d/k", **condition)
        writer.write(b"more")
    refused("PreconditionFailed", s3.put_object, Bucket="race", Key="d/k", **condition)
    refused("NoSuchKey", s3.put_object, Bucket="race", Key="e/k", **condition)
    refused("PreconditionFailed", s3.delete_object, Bucket="race", Key="d/k", IfMatch='"0"')
    assert tree(directory) == ["d", "d/k"]
    s3.delete_object(Bucket="race", Key="d/k", IfMatch=etag("race", "d/k"))
    assert tree(directory) == []


def check_a_failed_condition_is_named():
    new_bucket("named")
    place = {"Bucket": "named", "Key": "k"}
    s3.put_object(**place)
    for name, call, more in [
        ("If-None-Match", s3.put_object, {"IfNoneMatch": "*"}),
        ("If-Match", s3.put_object, {"IfMatch": '"0"'}),
        ("If-Unmodified-Since", s3.get_object, {"IfUnmodifiedSince": "2001-01-01"}),
        ("x-amz-copy-source-If-Match", s3.copy_object, {"Key": "l", "CopySource": "named/k", "CopySourceIfMatch": '"0"'}),
    ]:
        try:
            found = call(**{**place, **more})
        except s3.exceptions.ClientError as error:
            found = error.response["Error"]
        assert found.get("Condition") == name, found


def check_a_get_survives_a_replacement_and_is_cut_by_a_change_in_place():
    directory, body = new_bucket("reads"), data(3, 24 * MIB)
    for is_in_place in (False, True):
        other.put_object(Bucket="reads", Key="k", Body=body)
        with contextlib.closing(second.connect()) as connection:
            connection.request("GET", "/reads/k", headers=second.signed(alice, "GET", "/reads/k"))
            reply = connection.getresponse()
            if is_in_place:
                sh(f"printf x | dd of={directory}/k conv=notrunc status=none", ALICE)
            else:
                s3.put_object(Bucket="reads", Key="k", Body=b"new")
            try:
                assert reply.read() == body and not is_in_place
            except http.client.IncompleteRead:
                assert is_in_place


def check_a_bad_request_gets_its_error_and_leaves_nothing():
    directory, body = new_bucket("bad"), data(4, MIB)
    place = {"Bucket": "bad", "Key": "d/k", "Body": body}
    refused("BadDigest", s3.put_object, **place, ContentMD5="AAAAAAAAAAAAAAAAAAAAAA==")
    refused("BadDigest", s3.put_object, **place, ChecksumCRC32="AAAAAA==")
    refused("NotImplemented", s3.put_object, **place, ServerSideEncryption="AES256")
    refused("MetadataTooLarge", s3.put_object, **place, Metadata={"a": "x" * 9000})
    refused("NotImplemented", s3.put_bucket_versioning, Bucket="bad", VersioningConfiguration={"Status": "Enabled"})
    refused("NoSuchBucket", s3.put_object, Bucket="none", Key="k")
    for key in ("a//b", "n" * 256, ".forebay-s3/x"):
        refused("InvalidArgument", s3.put_object, Bucket="bad", Key=key)
    for path in ("/bad/../alice/x", "/bad/a/./b", "/bad/a%00b"):
        assert second.send("PUT", path, b"", second.signed(alice, "PUT", path))[0] == 400, path
    headers = second.signed(alice, "PUT", "/bad/d/k", body)
    assert b"XAmzContentSHA256Mismatch" in second.send("PUT", "/bad/d/k", b"x" + body[1:], headers)[1]
    assert b"EntityTooLarge" in second.send("PUT", "/bad/d/k", None, {**headers, "Content-Length": str(6 << 40)})[1]
    with contextlib.closing(second.connect()) as connection:
        connection.request("PUT", "/bad/d/k", body[: 512 * KIB], {**headers, "Content-Length": str(MIB)})
        connection.sock.shutdown(1)
        connection.sock.recv(1)
    fb("fs quota set demo --path /bad --hard-limit 4MiB")
    refused("QuotaExceeded", s3.put_object, Bucket="bad", Key="d/k", Body=data(5, 20 * MIB))
    assert tree(directory) == []
    until("the quota is free again", lambda: code_of(s3.put_object, **place) == "ok")


def check_top_and_the_metrics_show_the_work():
    until("top shows the user", lambda: read(s3, "sizes", "a b/é+%&/1") and "s3@c1" in str(fb("top --by node")))
    assert "alice" in str(fb("top --by user"))
    with urlopen("http://127.0.0.1:9443/metrics") as reply:
        page = reply.read().decode()
    assert "forebay_s3_ready 1" in page and 'forebay_s3_requests_total{status="404"}' in page, page


def check_deleting_a_marker_keeps_a_private_directory():
    directory = new_bucket("markers")
    sh(f"mkdir -m 700 {directory}/private; chown alice: {directory}/private")
    for keys in (["private/", "private/k"], ["private/k", "private/"], ["plain/", "plain/k"]):
        for call in (s3.put_object, s3.delete_object):
            for key in keys:
                call(Bucket="markers", Key=key)
        assert "Contents" not in s3.list_objects_v2(Bucket="markers")
        assert tree(directory) == ["private"] and (directory / "private").stat().st_mode & 0o777 == 0o700


def check_the_keys_of_directories_above_a_users_own_can_be_put():
    directory, his = new_bucket("above"), second.client(bob)
    sh(f"mkdir -m 711 {directory}/users; install -d -o bob {directory}/users/bob")
    for key in ("users/", "users/bob/", "users/bob/table/"):
        his.put_object(Bucket="above", Key=key, ContentType="application/x-directory")
    assert os.listxattr(directory / "users") == [] and (directory / "users/bob/table").stat().st_uid == BOB
    refused("AccessDenied", his.put_object, Bucket="above", Key="users/", Metadata={"a": "b"})
    refused("AccessDenied", his.put_object, Bucket="above", Key="users/other/")


def check_an_object_replaces_only_a_tree_that_has_nothing_to_lose():
    directory = new_bucket("trees")
    sh("mkdir -p {free,file,marker,mode,quota}/{0,1}; touch file/1/f; chmod 700 mode/1; umask 77; mkdir -p own/c/0", ALICE, cwd=directory)
    fb("fs quota set demo --path /trees/quota/1 --hard-limit 1MiB")
    s3.put_object(Bucket="trees", Key="marker/1/")
    before = tree(directory)
    for key in ("file", "marker", "mode", "own", "quota"):
        refused("ObjectNameConflict", s3.put_object, Bucket="trees", Key=key)
    assert tree(directory) == before
    for key in ("free", "own/c"):
        s3.put_object(Bucket="trees", Key=key, Body=b"x")
        assert read(other, "trees", key) == b"x"


def check_a_file_that_grows_is_sent_unless_its_start_changes_too():
    path, body = new_bucket("logs") / "log", data(6, 24 * MIB)
    path.write_bytes(body)
    for is_rewritten in (False, True):
        with contextlib.closing(second.connect()) as connection:
            connection.request("GET", "/logs/log", headers=second.signed(alice, "GET", "/logs/log"))
            reply = connection.getresponse()
            sh(f"echo more >>{path}" + is_rewritten * f"; echo other | dd of={path} conv=notrunc status=none")
            try:
                assert reply.read() == body and not is_rewritten
            except http.client.IncompleteRead:
                assert is_rewritten


def check_a_body_can_be_one_large_chunk():
    directory, body = new_bucket("chunk"), data(7, 20 * MIB)
    headers = {
        "Content-Encoding": "aws-chunked",
        "X-Amz-Content-SHA256": "STREAMING-UNSIGNED-PAYLOAD-TRAILER",
        "X-Amz-Decoded-Content-Length": str(len(body)),
        "X-Amz-Trailer": "x-amz-checksum-crc32",
    }
    request = AWSRequest(method="PUT", url=second.url + "/chunk/k", headers=headers)
    SigV4Auth(Credentials(alice["id"], alice["secret"]), "s3", "us-east-1").add_auth(request)
    checksum = base64.b64encode(zlib.crc32(body).to_bytes(4, "big"))
    whole = b"%x\r\n%b\r\n0\r\nx-amz-checksum-crc32:%b\r\n\r\n" % (len(body), body, checksum)
    assert b"IncompleteBody" in second.send("PUT", "/chunk/k", whole[:MIB], dict(request.headers))[1] and not tree(directory)
    assert second.send("PUT", "/chunk/k", whole, dict(request.headers))[0] == 200 and read(s3, "chunk", "k") == body


def check_errors_have_their_fields_and_requests_are_logged():
    new_bucket("logged")
    put = other.put_object(Bucket="logged", Key="a\nb")["ResponseMetadata"]["RequestId"]
    url = other.generate_presigned_url("get_object", {"Bucket": "logged", "Key": "a\nb"})
    status, error = second.send("GET", url.removeprefix(second.url), None, {"Range": "bytes=0-9"})
    assert status == 416 and b"<ActualObjectSize>0</" in error and b"<RangeRequested>bytes=0-9</" in error, error
    until("the request is logged", lambda: '"status":416' in second.log.read_text())
    lines = [json.loads(line.split("access: ")[1]) for line in second.log.read_text().splitlines() if "/logged/" in line]
    assert [(it["method"], it["path"], it["user"]) for it in lines] == [(it, "/logged/a%0Ab", "alice") for it in ("PUT", "GET")]
    assert lines[0]["id"] == put and f"<RequestId>{lines[1]['id']}</".encode() in error
    assert "Signature" not in second.log.read_text() and "access: " not in first.log.read_text()


run(globals())

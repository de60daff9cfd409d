"""Multipart uploads."""

import base64
import hashlib
import os
import zlib
from concurrent.futures import ThreadPoolExecutor

from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from harness import (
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
    tree,
    until,
)

alice, _ = prepare()
first, second = Gateway(7480), Gateway(7481, tls=False)
s3, other = first.client(alice), second.client(alice)
PART = 5 * MIB + 12345


def upload(bucket, key, bodies, **terms):
    """Uploads parts through both gateways, and returns the arguments that complete the upload."""
    place = {"Bucket": bucket, "Key": key}
    place["UploadId"] = s3.create_multipart_upload(**place, **terms)["UploadId"]

    def send(number):
        reply = (s3, other)[number % 2].upload_part(**place, PartNumber=number + 1, Body=bodies[number])
        return {"PartNumber": number + 1, "ETag": reply["ETag"]}

    with ThreadPoolExecutor(4) as pool:
        return {**place, "MultipartUpload": {"Parts": list(pool.map(send, range(len(bodies))))}}


def place_of(arguments):
    return {name: arguments[name] for name in ("Bucket", "Key", "UploadId")}


def moved_bytes():
    return counted("chunk_written_bytes") + counted("chunk_read_bytes")


def check_four_fifths_of_a_quota_are_joined_without_a_copy():
    directory, bodies = new_bucket("quota"), [data(number, PART) for number in range(16)]
    fb("fs quota set demo --path /quota --hard-limit 101MiB")
    arguments = upload("quota", "a/b", bodies, ContentType="x/y")
    assert "Contents" not in s3.list_objects_v2(Bucket="quota")
    before = moved_bytes()
    etag = other.complete_multipart_upload(**arguments)["ETag"]
    assert moved_bytes() - before < 0.05 * 16 * PART
    assert etag == '"' + hashlib.md5(b"".join(hashlib.md5(body).digest() for body in bodies)).hexdigest() + '-16"'
    assert tree(directory) == ["a", "a/b"] and (directory / "a/b").read_bytes() == b"".join(bodies)
    assert s3.complete_multipart_upload(**arguments)["ETag"] == etag, "a client may have missed the reply"
    part = s3.get_object(Bucket="quota", Key="a/b", PartNumber=3)
    assert (part["Body"].read(), part["PartsCount"], part["ContentType"]) == (bodies[2], 16, "x/y")
    s3.delete_object(Bucket="quota", Key="a/b")


def check_parts_that_are_larger_than_the_rest_of_a_quota_are_joined():
    directory, bodies = new_bucket("tight"), [data(1, 2 * PART), data(2, PART)]
    arguments = upload("tight", "k", bodies)
    fb("fs quota set demo --path /tight --hard-limit 19MiB")
    until("the quota holds", lambda: code_of(s3.put_object, Bucket="tight", Key="x", Body=bodies[0]) == "QuotaExceeded")
    s3.delete_object(Bucket="tight", Key="x")
    s3.complete_multipart_upload(**arguments)
    assert tree(directory) == ["k"] and (directory / "k").read_bytes() == b"".join(bodies)


def check_an_error_after_a_long_wait_keeps_its_code():
    directory, bodies = new_bucket("late"), [data(1, PART), data(2, 3 * PART)]
    arguments = upload("late", "k", bodies)
    fb("fs quota set demo --path /late --hard-limit 21000KiB")
    until("the quota holds", lambda: code_of(s3.put_object, Bucket="late", Key="x", Body=bodies[0]) == "QuotaExceeded")
    s3.delete_object(Bucket="late", Key="x")
    refused("QuotaExceeded", other.complete_multipart_upload, **arguments)
    fb("fs quota set demo --path /late --hard-limit 100MiB")
    until("the new limit applies", lambda: code_of(s3.put_object, Bucket="late", Key="x", Body=bodies[0]) == "ok")
    # What a gateway leaves that dies after it has moved the end of a part.
    with (directory / f".forebay-s3-{arguments['UploadId']}").open("r+b") as joined:
        joined.seek(MIB)
        joined.write(bodies[0][MIB:])
    part = directory / ".forebay-s3" / arguments["UploadId"] / "00001"
    os.truncate(part, MIB)
    part.rename(part.with_name("aside"))
    refused("InvalidPart", other.complete_multipart_upload, **arguments)
    part.with_name("aside").rename(part)
    other.complete_multipart_upload(**arguments)
    assert (directory / "k").read_bytes() == b"".join(bodies)


def check_wrong_lists_of_parts_leave_the_upload_usable():
    directory, bodies = new_bucket("lists"), [data(1, PART), b"small", b"last"]
    arguments = upload("lists", "k", bodies, ChecksumAlgorithm="CRC32", ChecksumType="FULL_OBJECT")
    place, (one, two, three) = place_of(arguments), arguments["MultipartUpload"]["Parts"]
    for code, parts in (
        ("EntityTooSmall", [one, two, three]),
        ("InvalidPartOrder", [one, one]),
        ("InvalidPart", [{**one, "ETag": two["ETag"]}]),
        ("InvalidPart", [one, {**two, "PartNumber": 9}]),
    ):
        refused(code, s3.complete_multipart_upload, **place, MultipartUpload={"Parts": parts})
    chosen = {"MultipartUpload": {"Parts": [one, three]}}
    refused("BadDigest", s3.complete_multipart_upload, **place, **chosen, ChecksumCRC32="AAAAAA==")
    refused("InvalidArgument", s3.upload_part, **place, PartNumber=10001)
    refused("NoSuchUpload", s3.upload_part, **{**place, "UploadId": "../../alice"}, PartNumber=1)
    refused("NoSuchUpload", s3.list_parts, **{**place, "Key": "other"})
    assert [part["Size"] for part in s3.list_parts(**place, PartNumberMarker=1)["Parts"]] == [5, 4]
    s3.put_object(Bucket="lists", Key="k")
    refused("PreconditionFailed", s3.complete_multipart_upload, **place, **chosen, IfNoneMatch="*")
    crc = base64.b64encode(zlib.crc32(bodies[0] + bodies[2]).to_bytes(4)).decode()
    s3.complete_multipart_upload(**place, **chosen, ChecksumCRC32=crc)
    assert read(other, "lists", "k", ChecksumMode="ENABLED") == bodies[0] + bodies[2] and tree(directory) == ["k"]


def check_parts_are_copied_from_objects():
    directory, whole = new_bucket("copies"), read(s3, "lists", "k")
    (directory / "inner").mkdir(mode=0o777)
    (directory / "inner").chmod(0o777)
    fb("fs quota set demo --path /copies/inner --hard-limit 1GiB")
    place = place_of(upload("copies", "inner/k", []))
    parts = []
    for number, last in ((1, 5 * MIB), (2, 9)):
        reply = s3.upload_part_copy(**place, PartNumber=number, CopySource="lists/k", CopySourceRange=f"bytes=1-{last}")
        parts.append({"PartNumber": number, "ETag": reply["CopyPartResult"]["ETag"]})
    s3.complete_multipart_upload(**place, MultipartUpload={"Parts": parts})
    assert read(other, "copies", "inner/k") == whole[1 : 5 * MIB + 1] + whole[1:10]


def check_another_gateway_goes_on_where_a_dead_one_has_stopped():
    directory, bodies = new_bucket("resumed"), [data(number, PART) for number in range(4)]
    (directory / "inner").mkdir()
    (directory / "inner").chmod(0o777)
    s3.put_object(Bucket="resumed", Key="inner/k")
    (directory / "inner/k").chmod(0o600)
    arguments = upload("resumed", "inner/k", bodies)
    # The quota is newer than the parts, and stops the gateway between two of them.
    fb("fs quota set demo --path /resumed/inner --hard-limit 12MiB")
    refused("QuotaExceeded", other.complete_multipart_upload, **arguments)
    assert 0 < len(s3.list_parts(**place_of(arguments))["Parts"]) < 4
    refused("InvalidRequest", s3.upload_part, **place_of(arguments), PartNumber=1)
    second.kill()
    assert [entry["Size"] for entry in s3.list_objects_v2(Bucket="resumed")["Contents"]] == [0]
    assert [path.stat().st_mode & 0o777 for path in (directory / "inner").iterdir()] == [0o600] * 2
    fb("fs quota set demo --path /resumed/inner --hard-limit 1GiB")
    until("the new limit applies", lambda: code_of(s3.complete_multipart_upload, **arguments) == "ok")
    assert read(s3, "resumed", "inner/k") == b"".join(bodies) and tree(directory) == ["inner", "inner/k"]
    second.start()


def check_parts_count_towards_the_quota_of_their_key():
    new_bucket("home")
    s3.put_object(Bucket="home", Key="own/")
    fb("fs quota set demo --path /home/own --hard-limit 8MiB")
    place = place_of(upload("home", "own/k", [data(1, PART)]))
    refused("QuotaExceeded", s3.upload_part, **place, PartNumber=2, Body=data(2, PART))
    s3.abort_multipart_upload(**place)


def check_aborted_and_idle_uploads_leave_nothing():
    directory = new_bucket("idle")
    aborted, idle, recent = (place_of(upload("idle", key, [b"x"])) for key in ("a", "b/c", "d"))
    found = s3.list_multipart_uploads(Bucket="idle", Delimiter="/", KeyMarker="a")
    assert ([entry["Key"] for entry in found["Uploads"]], found["CommonPrefixes"]) == (["d"], [{"Prefix": "b/"}])
    s3.abort_multipart_upload(**aborted)
    refused("NoSuchUpload", s3.upload_part, **aborted, PartNumber=2)
    os.utime(directory / ".forebay-s3" / idle["UploadId"], (0, 0))
    second.stop()
    second.start()
    until("the idle upload is gone", lambda: len(os.listdir(directory / ".forebay-s3")) == 1)
    s3.abort_multipart_upload(**recent)
    assert tree(directory) == []


def check_a_key_can_have_a_control_character():
    directory, key = new_bucket("control"), "a\x01b"
    arguments = upload("control", key, [b"data"], Tagging="t=%02")
    assert len(s3.list_parts(**place_of(arguments))["Parts"]) == 1
    s3.complete_multipart_upload(**arguments)
    assert (directory / key).read_bytes() == b"data"
    assert [it["Key"] for it in s3.list_objects_v2(Bucket="control")["Contents"]] == [key]
    removal = b"<Delete><Object><Key>a\x01b</Key></Object></Delete>"
    for method, path, body, wanted in (
        ("GET", "/control?prefix=a%01", b"", b"<Key>a&#x1;b</Key>"),
        ("GET", "/control/a%01b?tagging=", b"", b"<Value>&#x2;</Value>"),
        ("POST", "/control?delete=", removal, b"<Deleted><Key>a&#x1;b</Key>"),
    ):
        status, reply = first.send(method, path, body, first.signed(alice, method, path, body))
        assert status == 200 and wanted in reply, (path, status, reply)
    assert not (directory / key).exists()


def check_a_checksum_that_cannot_be_verified_is_refused():
    directory = new_bucket("unverified")
    arguments = upload("unverified", "k", [b"data"])
    part = arguments["MultipartUpload"]["Parts"][0]
    with_part = {**arguments, "MultipartUpload": {"Parts": [{**part, "ChecksumSHA512": "AAAA"}]}}
    for wrong in (with_part, {**arguments, "ChecksumXXHASH64": "AAAA"}):
        refused("InvalidRequest", s3.complete_multipart_upload, **wrong)
    assert not (directory / "k").exists()
    s3.complete_multipart_upload(**arguments)


def check_one_request_can_announce_more_than_5_gib():
    new_bucket("huge")
    for size, code in ((6 << 30, b"IncompleteBody"), (6 << 40, b"EntityTooLarge")):
        headers = {
            "Content-Encoding": "aws-chunked",
            "X-Amz-Content-SHA256": "STREAMING-UNSIGNED-PAYLOAD-TRAILER",
            "X-Amz-Decoded-Content-Length": str(size),
            "X-Amz-Trailer": "x-amz-checksum-crc32",
        }
        request = AWSRequest(method="PUT", url=first.url + "/huge/k", headers=headers)
        SigV4Auth(Credentials(alice["id"], alice["secret"]), "s3", "us-east-1").add_auth(request)
        reply = first.send("PUT", "/huge/k", b"1\r\na\r\n0\r\n\r\n", dict(request.headers))[1]
        assert code in reply, reply


run(globals())

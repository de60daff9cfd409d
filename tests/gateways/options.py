"""No part of a request is accepted and ignored."""

import base64
import contextlib
import hashlib
import zlib
from urllib.parse import quote

from botocore.auth import S3SigV4QueryAuth, SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from harness import Gateway, new_bucket, prepare, read, refused, run

alice, _ = prepare()
gateway = Gateway(7480, tls=False)
s3, credentials = gateway.client(alice), Credentials(alice["id"], alice["secret"])


def crc32(body):
    return base64.b64encode(zlib.crc32(body).to_bytes(4, "big")).decode()


def send(method, path, body=b"", headers=None):
    return gateway.send(method, path, body, gateway.signed(alice, method, path, body, headers))


def presigned(method, path):
    request = AWSRequest(method=method, url=gateway.url + path)
    S3SigV4QueryAuth(credentials, "s3", "us-east-1").add_auth(request)
    return request.url.removeprefix(gateway.url)


def check_a_subresource_does_not_run_another_operation():
    directory, place = new_bucket("sub"), {"Bucket": "sub", "Key": "k"}
    s3.put_object(**place, Body=b"old")
    upload = s3.create_multipart_upload(**place)["UploadId"]
    for query in (f"uploadId={upload}", "partNumber=1", "future=", "uploads=", "acl=&x-id=PutObject"):
        assert send("PUT", f"/sub/k?{query}", b"new")[0] in (400, 501), query
    for query in ("acl=", "legal-hold=", "retention=&x-id=DeleteObject"):
        assert send("DELETE", f"/sub/k?{query}")[0] == 501, query
    for method, path in (("GET", f"/sub/k?partNumber=1&uploadId={upload}"), ("GET", "/sub?future="), ("DELETE", "/sub?acl=")):
        assert send(method, path)[0] == 501, path
    assert (directory / "k").read_bytes() == b"old"
    assert send("GET", "/sub/k?nocache=1&x-id=GetObject&x-note=") == (200, b"old")
    assert send("GET", "/sub?delimiter=&marker=&prefix=")[0] == 200


def check_a_presigned_url_keeps_its_options():
    new_bucket("presigned")
    place = {"Bucket": "presigned", "Key": "k"}

    def put(query, body):
        return gateway.send("PUT", presigned("PUT", f"/presigned/k?{query}"), body)

    checksum = f"x-amz-checksum-crc32={quote(crc32(b'data'), safe='')}"
    assert put(f"{checksum}&x-amz-meta-a=b&x-amz-tagging=c%3Dd", b"data")[0] == 200
    assert b"BadDigest" in put(checksum, b"date")[1]
    assert put("x-amz-copy-source=presigned%2Fother", b"")[0] == 501
    found = s3.get_object(**place, ChecksumMode="ENABLED")
    assert (found["Body"].read(), found["Metadata"], found["ChecksumCRC32"]) == (b"data", {"a": "b"}, crc32(b"data"))
    assert s3.get_object_tagging(**place)["TagSet"] == [{"Key": "c", "Value": "d"}]
    # As the JavaScript SDK makes them.
    assert put("x-amz-checksum-crc32=AAAAAA%3D%3D&x-amz-sdk-checksum-algorithm=CRC32&x-id=PutObject", b"new")[0] == 200
    assert gateway.send("GET", presigned("GET", "/presigned/k?x-amz-checksum-mode=ENABLED&x-id=GetObject")) == (200, b"new")


def check_a_presigned_url_keeps_its_acl():
    directory = new_bucket("signed-acl")
    assert gateway.send("PUT", presigned("PUT", "/signed-acl/k?x-amz-acl=private"), b"x")[0] == 200
    assert (directory / "k").stat().st_mode & 0o777 == 0o600


def check_a_download_can_get_a_name_that_is_not_ascii():
    new_bucket("named")
    s3.put_object(Bucket="named", Key="k", ContentDisposition="inline")
    wanted = 'attachment; filename="é"'
    with contextlib.closing(gateway.connect()) as connection:
        connection.request("GET", presigned("GET", f"/named/k?response-content-disposition={quote(wanted, safe='')}"))
        assert connection.getresponse().getheader("content-disposition").encode("latin-1").decode() == wanted


def check_every_condition_holds_or_is_refused():
    new_bucket("conditions")
    place, path = {"Bucket": "conditions", "Key": "k"}, "/conditions/k"
    old, new = (s3.put_object(**place, Body=body)["ETag"] for body in (b"AAAA", b"BBBB"))
    time = "Wed, 01 Jan 2020 00:00:00 GMT"
    for version, wanted in ((new, (206, b"BB")), (old, (200, b"BBBB")), (time, (200, b"BBBB"))):
        assert send("GET", path, headers={"Range": "bytes=2-", "If-Range": version}) == wanted
    assert read(s3, "conditions", "k", IfMatch=f"{old}, {new}") == b"BBBB"
    refused("PreconditionFailed", s3.get_object, **place, IfMatch=f'{old}, "0"')
    refused("PreconditionFailed", s3.put_object, **place, IfNoneMatch=f"{old}, W/{new}")
    for call in (s3.put_object, s3.delete_object):
        refused("InvalidArgument", call, **place, IfMatch="")
    for method, name, value in (
        ("PUT", "If-Unmodified-Since", time),
        ("PUT", "Content-Range", "bytes 1-1/4"),
        ("DELETE", "If-Unmodified-Since", time),
        ("DELETE", "If-None-Match", new),
    ):
        assert send(method, path, headers={name: value})[0] == 501, name
    assert read(s3, "conditions", "k") == b"BBBB"


def check_every_checksum_is_verified():
    directory, place = new_bucket("sums"), {"Bucket": "sums", "Key": "k"}

    def put(trailer, more):
        headers = {"X-Amz-Content-SHA256": "STREAMING-UNSIGNED-PAYLOAD-TRAILER", "X-Amz-Decoded-Content-Length": "4", **more}
        request = AWSRequest(method="PUT", url=gateway.url + "/sums/k", headers=headers)
        SigV4Auth(credentials, "s3", "us-east-1").add_auth(request)
        body = f"4\r\ndata\r\n0\r\nx-amz-checksum-crc32:{crc32(trailer)}\r\n\r\n".encode()
        return gateway.send("PUT", "/sums/k", body, dict(request.headers))

    mixed = {"X-Amz-Trailer": "X-Amz-Checksum-CRC32"}
    for more in (mixed, {"X-Amz-Trailer": "x-amz-checksum-crc32", "X-Amz-Checksum-CRC32": crc32(b"data")}):
        assert b"BadDigest" in put(b"date", more)[1] and not (directory / "k").exists()
    assert put(b"data", mixed)[0] == 200
    for method, path, body in (
        ("PUT", "/sums/k?tagging=", b"<Tagging><TagSet></TagSet></Tagging>"),
        ("POST", "/sums?delete=", b"<Delete><Object><Key>k</Key></Object></Delete>"),
    ):
        wrong, right = (base64.b64encode(hashlib.md5(it).digest()).decode() for it in (b"", body))
        for headers in ({"Content-MD5": wrong}, {"X-Amz-Checksum-CRC32": crc32(b"")}):
            assert b"BadDigest" in send(method, path, body, headers)[1] and (directory / "k").exists()
        assert send(method, path, body, {"Content-MD5": right})[0] == 200
    place["Key"] = "k\ufffe"
    place["UploadId"] = s3.create_multipart_upload(**place, ChecksumAlgorithm="CRC32", ChecksumType="FULL_OBJECT")["UploadId"]
    part = {"PartNumber": 1, "ETag": s3.upload_part(**place, PartNumber=1, Body=b"data")["ETag"]}
    for _ in range(2):
        refused("BadDigest", s3.complete_multipart_upload, **place, MultipartUpload={"Parts": [part]}, ChecksumCRC32=crc32(b"x"))
        s3.complete_multipart_upload(**place, MultipartUpload={"Parts": [part]}, ChecksumCRC32=crc32(b"data"))


run(globals())

"""Programs for data analysis use bob's key on his directory in a bucket of root, where his jobs also work."""

import os
import shlex
import sys

import awscrt.auth
import awscrt.http
import awscrt.s3
import deltalake
import pyarrow as pa
import pyarrow.dataset
import pyarrow.fs
import s3fs
import zarr
from harness import BOB, MIB, SHARED, Gateway, data, new_bucket, prepare, run, sh

_, bob = prepare()
gateway = Gateway(7480, tls=False)
HOME, PREFIX, REGION = new_bucket("data", owner=0) / "users/bob", "data/users/bob", "us-east-1"
sh(f"mkdir {HOME.parent}; install -d -o bob -g bob {HOME}")
os.environ.update(AWS_ACCESS_KEY_ID=bob["id"], AWS_SECRET_ACCESS_KEY=bob["secret"], AWS_ENDPOINT_URL=gateway.url, AWS_REGION=REGION)
FSSPEC = {"key": bob["id"], "secret": bob["secret"], "endpoint_url": gateway.url}
TABLE = pa.table({"part": [1, 1, 2], "value": [10, 20, 30]})


def job(program):
    """Runs Python as bob on the mount, and returns its output."""
    return sh(f"{sys.executable} -c {shlex.quote(program)}", BOB, cwd=HOME)


def check_pyarrow_writes_and_replaces_a_dataset():
    store = pyarrow.fs.S3FileSystem(access_key=bob["id"], secret_key=bob["secret"], endpoint_override=gateway.url, region=REGION)
    place = {"filesystem": store, "format": "parquet", "partitioning": ["part"]}
    for _ in range(2):
        pyarrow.dataset.write_dataset(TABLE, f"{PREFIX}/table", existing_data_behavior="delete_matching", **place)
    sh("cp -r table/2 table/3", BOB, cwd=HOME)
    assert pyarrow.dataset.dataset(f"{PREFIX}/table", **place).to_table()["value"].to_pylist() == [10, 20, 30, 30]


def check_zarr_overwrites_the_array_of_a_job():
    job("import zarr; zarr.create_array('array', shape=(4, 4), chunks=(2, 2), dtype='i4')[:] = 1")
    url = f"s3://{PREFIX}/array"
    assert zarr.open_array(url, mode="r", storage_options=FSSPEC)[:].sum() == 16
    zarr.create_array(url, shape=(4,), chunks=(2,), dtype="i4", overwrite=True, storage_options=FSSPEC)[:] = 2
    assert job("import zarr; print(zarr.open_array('array')[:].tolist())") == "[2, 2, 2, 2]"


def check_fsspec_moves_the_tree_of_a_job():
    sh("mkdir -p out/a; echo text >out/a/file", BOB, cwd=HOME)
    store = s3fs.S3FileSystem(**FSSPEC)
    # Its mv also copies each prefix as if it were an object, for which S3 has no key.
    store.copy(f"{PREFIX}/out", f"{PREFIX}/moved", recursive=True)
    store.rm(f"{PREFIX}/out", recursive=True)
    assert (HOME / "moved/a/file").read_text() == "text\n" and sh("find out -type f", cwd=HOME) == ""


def check_deltalake_appends_to_the_table_of_a_job():
    job("import deltalake, pyarrow; deltalake.write_deltalake('delta', pyarrow.table({'part': [0], 'value': [1]}))")
    url, options = f"s3://{PREFIX}/delta", {"AWS_ENDPOINT_URL": gateway.url, "AWS_ALLOW_HTTP": "true", "conditional_put": "etag"}
    deltalake.write_deltalake(url, TABLE, mode="append", storage_options=options)
    assert sorted(deltalake.DeltaTable(url, storage_options=options).to_pyarrow_table()["value"].to_pylist()) == [1, 10, 20, 30]
    assert job("import deltalake; print(deltalake.DeltaTable('delta').version())") == "1"


def check_the_common_runtime_downloads_empty_and_large_files():
    keys = awscrt.auth.AwsCredentialsProvider.new_static(bob["id"], bob["secret"])
    client = awscrt.s3.S3Client(region=REGION, credential_provider=keys, tls_mode=awscrt.s3.S3RequestTlsMode.DISABLED)
    for size in (0, 17 * MIB):
        (HOME / "result").write_bytes(data(1, size))
        headers = awscrt.http.HttpHeaders([("Host", gateway.url.removeprefix("http://"))])
        request, copy = awscrt.http.HttpRequest("GET", f"/{PREFIX}/result", headers), SHARED / f"copy-{size}"
        download = client.make_request(type=awscrt.s3.S3RequestType.GET_OBJECT, request=request, recv_filepath=str(copy))
        download.finished_future.result(120)
        assert copy.read_bytes() == data(1, size)


run(globals())

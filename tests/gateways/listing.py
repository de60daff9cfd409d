"""listing.py NAMES: listings agree with a sorted model, and a page of a directory of NAMES files has a fixed cost."""

import os
import random
import sys
from concurrent.futures import ThreadPoolExecutor

from harness import ALICE, Gateway, counted, fb, new_bucket, prepare, run, sh

alice, _ = prepare()
s3 = Gateway(7480, tls=False).client(alice)
# Two sort before the slash, and two behind it.
LETTERS = "-.aé"


def pages(method, bucket, **query):
    """Each page's keys and common prefixes, in order."""
    for page in s3.get_paginator(method).paginate(Bucket=bucket, **query):
        found = [entry["Key"] for entry in page.get("Contents", [])]
        prefixes = [entry["Prefix"] for entry in page.get("CommonPrefixes", [])]
        assert found == sorted(found) and prefixes == sorted(prefixes)
        yield sorted(found + prefixes)


def listed(method, bucket, **query):
    return [key for page in pages(method, bucket, **query) for key in page]


def model(objects, directories, prefix, delimiter, after):
    """A directory that is no object still counts for common prefixes."""
    found = set()
    for key in objects | directories:
        if key.startswith(prefix):
            end = key.find(delimiter, len(prefix)) if delimiter else -1
            found |= {key[: end + len(delimiter)]} if end >= 0 else {key} & objects
    return sorted(key for key in found if key > after)


def grow(numbers, top, path, objects, directories):
    for _ in range(numbers.randint(3, 7) if path.count("/") < 3 else 0):
        name = "".join(numbers.choices(LETTERS, k=numbers.randint(1, 3)))
        if name in (".", "..") or (top / path / name).exists():
            continue
        if numbers.random() < 0.5:
            (top / path / name).touch()
            objects.add(path + name)
            continue
        (top / path / name).mkdir()
        os.chown(top / path / name, ALICE, ALICE)
        directories.add(f"{path}{name}/")
        if numbers.random() < 0.3:
            s3.put_object(Bucket=top.name, Key=f"{path}{name}/")
            objects.add(f"{path}{name}/")
        grow(numbers, top, f"{path}{name}/", objects, directories)


def check_random_trees_list_like_a_sorted_model():
    numbers = random.Random(int(os.environ.get("FOREBAY_SEED", "1")))
    for number in range(3):
        top, objects, directories = new_bucket(f"tree{number}"), set(), set()
        grow(numbers, top, "", objects, directories)
        sh(f"cd {top}; ln -s . link; mkfifo pipe; touch $'\\xff' .forebay-s3-left")
        fb(f"fs snapshot create demo s{number}")
        fb(f"s3 bucket add snapshot{number} demo/tree{number} --snapshot s{number}")
        cuts = [key[:end] for key in sorted(objects | directories) for end in range(len(key) + 1)]
        for _ in range(40):
            prefix, after = numbers.choice(["", numbers.choice(cuts)]), numbers.choice(["", numbers.choice(cuts)])
            delimiter = numbers.choice(["", "/", "/", "-", "a/", "é"])
            method, start = numbers.choice([("list_objects", "Marker"), ("list_objects_v2", "StartAfter")])
            size, bucket = numbers.choice([1, 2, 5, 1000]), numbers.choice([f"tree{number}", f"snapshot{number}"])
            query = {"Prefix": prefix, "Delimiter": delimiter, start: after, "PaginationConfig": {"PageSize": size}}
            found, wanted = listed(method, bucket, **query), model(objects, directories, prefix, delimiter, after)
            assert found == wanted, f"{bucket} {method} {query}: {found} != {wanted}"


def check_a_directory_sorts_behind_the_names_that_extend_it():
    new_bucket("order")
    keys = ["a-1/x", "a.b", "a/x", "a0"]
    for key in keys:
        s3.put_object(Bucket="order", Key=key)
    assert listed("list_objects_v2", "order", PaginationConfig={"PageSize": 1}) == keys


def check_a_large_directory_lists_while_it_is_split_and_each_page_costs_the_same():
    top, count = new_bucket("large"), int(sys.argv[1])
    names = [f"{number:06}" for number in range(count)]
    fill = "cd {}; seq -f %06g {} {} | xargs touch; sync -f ."
    sh(fill.format(top, 0, 1499))
    with ThreadPoolExecutor(1) as pool:
        filling = pool.submit(sh, fill.format(top, 1500, count - 1))
        while not filling.done():
            first = s3.list_objects_v2(Bucket="large", StartAfter=names[499])["Contents"]
            assert [entry["Key"] for entry in first] == names[500:1500]
        filling.result()
    assert listed("list_objects_v2", "large") == names
    costs = []
    for after in ("", names[-1001]):
        before = counted("meta_operations")
        assert s3.list_objects_v2(Bucket="large", StartAfter=after)["KeyCount"] == 1000
        costs.append(counted("meta_operations") - before)
    print("requests for the first and the last page:", costs)
    assert costs[1] <= 2 * costs[0], costs
    assert listed("list_objects_v2", "large", Delimiter="0", Prefix="00") == model(set(names), set(), "00", "0", "")


run(globals())

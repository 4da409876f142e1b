"""A certificate's subject gets the name that Java gives it."""

import shutil
import subprocess
from pathlib import Path
from random import Random

import pytest
from asn1crypto.core import ObjectIdentifier
from asn1crypto.parser import emit

from cluster.auth.subjects import kafka_name
from plait.common.der import read_items

UTF8, SEQUENCE, SET, NUMERIC, PRINTABLE, T61, IA5, UNIVERSAL, BMP = 12, 16, 17, 18, 19, 20, 22, 28, 30
CN, UNIT, EMAIL = "2.5.4.3", "2.5.4.11", "1.2.840.113549.1.9.1"
KINDS = [
    *(f"2.5.4.{number}" for number in (*range(3, 18), *range(41, 47), 65, 97)),
    *("0.9.2342.19200300.100.1.1", "0.9.2342.19200300.100.1.25", "1.3.6.1.4.1.311.60.2.1.3", "2.999.1", EMAIL),
]
ENCODINGS = {
    UTF8: "utf-8",
    NUMERIC: "ascii",
    PRINTABLE: "ascii",
    T61: "latin-1",
    IA5: "ascii",
    UNIVERSAL: "utf-32-be",
    BMP: "utf-16-be",
}


def attribute(kind, text, tag=UTF8):
    value = emit(0, 0, tag, text.encode(ENCODINGS[tag], errors="ignore"))
    return emit(0, 1, SEQUENCE, ObjectIdentifier(kind).dump() + value)


def subject(*parts):
    return read_items(emit(0, 1, SEQUENCE, b"".join(emit(0, 1, SET, part) for part in parts)))[0]


KNOWN = {
    "CN=shop,OU=a+OU=b": subject(attribute(UNIT, "a") + attribute(UNIT, "b"), attribute(CN, "shop")),
    r"CN=\ \ a\, \#é\00\ \ ": subject(attribute(CN, "  a, #é\0  ")),
    "2.5.4.5=#0c0137": subject(attribute("2.5.4.5", "7")),
    f"{EMAIL}=#168180{'61' * 128}": subject(attribute(EMAIL, "a" * 128, IA5)),
    "CN=#1c0400000061": subject(attribute(CN, "a", UNIVERSAL)),
}


def test_known_subjects():
    assert [*map(kafka_name, KNOWN.values())] == [*KNOWN]


def names_in_java(*subjects):
    command = ["java", Path(__file__).with_name("Subjects.java"), *(each.encoded.hex() for each in subjects)]
    lines = subprocess.run(command, check=True, capture_output=True, text=True).stdout.splitlines()
    return [bytes.fromhex(line).decode() for line in lines]


@pytest.mark.verify
@pytest.mark.skipif(not shutil.which("java"), reason="needs Java")
def test_random_subjects_get_javas_names():
    random = Random(0)
    tags = [*ENCODINGS]
    if names_in_java(subject(attribute(CN, "a", BMP))) != ["CN=a"]:
        tags = [tag for tag in tags if tag not in (T61, BMP)]  # Java 17 reads these as UTF-8, unlike Java 25

    def random_attribute():
        text = "".join(random.choices('ab1   \r\n\t\0,=+<>#;"\\/@é中', k=random.randrange(6)))
        return attribute(random.choice(KINDS), text, random.choice(tags))

    def random_part():
        return b"".join(random_attribute() for _ in range(random.randint(1, 2)))

    subjects = [*KNOWN.values(), *(subject(random_part(), random_part()) for _ in range(2_000))]
    for given, expected in zip(subjects, names_in_java(*subjects), strict=True):
        assert kafka_name(given) == expected

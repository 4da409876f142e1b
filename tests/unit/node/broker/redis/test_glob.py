import pytest

from node.broker import compile_glob


@pytest.mark.parametrize(
    ("pattern", "matching", "others"),
    [
        (b"", [b""], [b"a"]),
        (b"*", [b"", b"a\nb"], []),
        (b"h?llo", [b"hello", b"h\xffllo"], [b"hllo"]),
        (b"a*b*c", [b"abc", b"abbcbc"], [b"acb", b"abcd"]),
        (b"a**a", [b"aa", b"aba"], [b"a"]),
        (b"[ae]", [b"a", b"e"], [b"b", b"ae"]),
        (b"[^e]", [b"a"], [b"e", b""]),
        (b"[c-a]", [b"b"], [b"d", b"-"]),
        (rb"[\]x]", [b"]", b"x"], [b"\\"]),
        (b"[ab", [b"a"], [b"[ab"]),
        (b"[]", [], [b"", b"]"]),
        (rb"\*.", [b"*."], [b"a.", b"*a"]),
        (b"a\\", [b"a\\"], [b"a"]),
        (b"a*" * 200 + b"b", [b"a" * 500 + b"b"], [b"a" * 500]),
    ],
    ids=lambda value: repr(value)[:20],
)
def test_glob_matches_whole_names(pattern, matching, others):
    assert list(filter(compile_glob(pattern).fullmatch, matching + others)) == matching

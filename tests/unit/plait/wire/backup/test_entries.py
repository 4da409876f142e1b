"""Released versions refuse a backup entry that has a field they do not know."""

import cbor2

from plait.wire.backup.entries import UserEntry, decode_entry, encode_entry


def test_user_without_paired_hashes_has_only_the_released_fields():
    fields = cbor2.loads(encode_entry(UserEntry("app", "first", [], "", "second")))
    assert set(fields) == {"type", "name", "password_hash", "tags", "namespace", "password_sha512"}


def test_paired_hashes_stay_paired():
    entry = UserEntry("app", "first", [], "", "second", is_paired=True)
    assert decode_entry(encode_entry(entry)).is_paired is True

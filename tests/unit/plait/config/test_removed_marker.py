"""A removed node's directory is emptied, even after a crash while it was being emptied."""

from plait.config.removed_marker import empty_if_removed, mark_removed


def test_emptying_continues_after_the_first_identity_file(tmp_path):
    for name in ("node.a", "node.b"):
        (tmp_path / name).write_text(name)
    mark_removed(tmp_path)
    (tmp_path / "node.a").unlink()
    assert empty_if_removed(tmp_path)
    assert not list(tmp_path.iterdir())

"""Unpacking stays inside its folder."""

import tarfile

import pytest
from compat.archives import extract


def test_files_are_written_but_no_link_and_nothing_outside(tmp_path):
    (tmp_path / "text").write_text("kept")
    (tmp_path / "link").symlink_to(tmp_path)
    with tarfile.open(tmp_path / "all.tar", "w") as archive:
        for source, name in (("text", "deep/text"), ("link", "link"), ("text", "../escaped")):
            archive.add(tmp_path / source, name)
    folder = tmp_path / "out"
    with tarfile.open(tmp_path / "all.tar") as archive:
        *inside, outside = archive
        for member in inside:
            extract(archive, member, folder)
        with pytest.raises(tarfile.ExtractError, match="outside"):
            extract(archive, outside, folder)
    assert [each.name for each in folder.iterdir()] == ["deep"]
    assert (folder / "deep/text").read_text() == "kept"
    assert not (tmp_path / "escaped").exists()

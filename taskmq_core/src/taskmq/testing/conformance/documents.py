"""Cases for shared documents and their compare-and-set writes."""

from __future__ import annotations

from taskmq.jobs.documents import Document, DocumentChange
from taskmq.jobs.ids import new_id

from .case import case
from .checks import equal, holds
from .subject import Subject
from .threads import TIMEOUT, together


def change(
    name: str, data: bytes | None, expected: str | None = None, kind: str = "k"
) -> DocumentChange:
    return DocumentChange(kind=kind, name=name, data=data, revision=new_id(), expected=expected)


@case()
def documents_are_kept_by_kind_and_name(subject: Subject) -> None:
    """Documents are listed by name, all or those requested; their data are arbitrary bytes."""
    changes = [
        change("b", b"\x00\xff"),
        change("a", b""),
        change("c", "é".encode()),
        change("a", b"other", kind="l"),
    ]
    equal(subject.transport.write(changes), [True] * 4, "written")
    b, a, c, other = (
        Document(kind=each.kind, name=each.name, data=each.data or b"", revision=each.revision)
        for each in changes
    )
    transport = subject.open()
    equal(transport.documents("k"), [a, b, c], "documents of one kind")
    equal(
        transport.documents("k", ["c", "unknown", "a", "a"]),
        [a, c],
        "documents with the given names",
    )
    equal(transport.documents("k", []), [], "documents for an empty list of names")
    equal(transport.documents("l"), [other], "documents of the other kind")
    equal(transport.documents("unknown"), [], "documents of an unknown kind")
    equal(transport.write([]), [], "nothing written")


@case()
def document_is_written_over_only_by_who_knows_it(subject: Subject) -> None:
    """A write needs the current revision; a refused change does not block the others."""
    transport, first = subject.transport, change("a", b"1")
    transport.write([first])
    unknown = change("a", b"2", expected=new_id())
    known = change("a", b"3", expected=first.revision)
    changes = [change("a", b"4"), unknown, known, change("b", b"5"), change("a", b"6", new_id())]
    equal(transport.write(changes), [False, False, True, True, False], "written")
    found = [(each.name, each.data, each.revision) for each in transport.documents("k")]
    equal(found[0], ("a", b"3", known.revision), "the updated document")
    equal(found[1][:2], ("b", b"5"), "the new document")
    late = change("a", b"7", expected=first.revision)
    equal(transport.write([late]), [False], "write with an outdated revision")


@case()
def document_is_deleted_only_by_who_knows_it(subject: Subject) -> None:
    """A delete needs the current revision and frees the name. Deleting a document that is known to
    be absent succeeds.
    """
    transport, first = subject.transport, change("a", b"1")
    transport.write([first])
    equal(transport.write([change("a", None)]), [False], "delete without a revision")
    equal(transport.write([change("a", None, new_id())]), [False], "delete with a wrong revision")
    equal(transport.write([change("a", None, first.revision)]), [True], "deleted")
    equal(transport.documents("k"), [], "left")
    equal(transport.write([change("a", None)]), [True], "delete of an absent document")
    equal(
        transport.write([change("a", b"2", first.revision)]),
        [False],
        "write with a deleted revision",
    )
    equal(transport.write([change("a", b"3")]), [True], "write after the delete")


@case()
def changes_of_one_document_follow_each_other(subject: Subject) -> None:
    """Changes to one document in one call are applied in order."""
    first = change("a", b"1")
    second = change("a", b"2", first.revision)
    third = change("a", b"3", first.revision)
    equal(subject.transport.write([first, second, third]), [True, True, False], "written")
    equal(subject.transport.documents("k")[0].data, b"2", "data")


@case()
def one_of_many_writers_wins(subject: Subject) -> None:
    """Of several writers with the same revision, one succeeds and the others are refused."""
    first = change("a", b"")
    subject.transport.write([first])
    handles = [subject.open() for _ in range(4)]
    won: list[int] = []

    def contend(number: int) -> None:
        wanted = change("a", str(number).encode(), first.revision)
        if handles[number].write([wanted]) == [True]:
            won.append(number)

    together(contend, 4)
    equal(len(won), 1, "winners")
    equal(subject.transport.documents("k")[0].data, str(won[0]).encode(), "data")


@case("durable")
def documents_outlive_every_process(subject: Subject) -> None:
    """Documents survive reopening the store."""
    subject.transport.write([change("a", b"1")])
    subject.reopen()
    equal([each.data for each in subject.transport.documents("k")], [b"1"], "data")


@case("wakeups")
def written_document_wakes_who_listens(subject: Subject) -> None:
    """Writing or deleting a document wakes the listeners of its kind."""
    first = change("a", b"1")
    for wanted in (first, change("a", None, first.revision)):
        listener = subject.transport.listen(kinds=["k"])
        try:
            listener.clear()
            subject.open().write([wanted])
            holds(listener.wait(TIMEOUT), "a wake-up by the write")
        finally:
            listener.close()

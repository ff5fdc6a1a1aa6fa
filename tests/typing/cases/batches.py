"""What a type checker must know of batch tasks. See api.py for the format."""

from typing_extensions import assert_type

from taskmq import App, batch

app = App()


@app.task
@batch(100)
def lengths(words: list[str]) -> list[int | Exception]:
    return [len(word) for word in words]


@app.task(queue="rows")
@batch(100, wait=1)
async def store_all(words: list[str]) -> None: ...


assert_type(lengths.delay("a").get(), int)
assert_type(store_all.delay("a").get(), None)
lengths.delay(["a"])  # E: arg-type | reportArgumentType

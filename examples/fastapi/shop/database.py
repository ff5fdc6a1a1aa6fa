"""The session that routes and tasks depend on."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated

from fastapi import Depends, FastAPI
from sqlalchemy import make_url
from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession, create_async_engine
from starlette.datastructures import State

from taskmq.integrations.fastapi import lifespan_state

from .settings import DATABASE_URL


def create_engine() -> AsyncEngine:
    url = make_url(DATABASE_URL).set(drivername="postgresql+asyncpg")
    # A running job holds a connection, so keep the worker's concurrency within this size.
    return create_async_engine(url, pool_size=50)


@asynccontextmanager
async def lifespan(api: FastAPI) -> AsyncIterator[dict[str, AsyncEngine]]:
    engine = create_engine()
    yield {"engine": engine}
    await engine.dispose()


async def get_session(
    state: Annotated[State, Depends(lifespan_state)],
) -> AsyncIterator[AsyncSession]:
    """Commit when a request or a job succeeds, and when a job is suspended."""
    async with AsyncSession(state.engine, expire_on_commit=False) as session:
        yield session
        await session.commit()


# With this scope, the commit comes before the response.
Session = Annotated[AsyncSession, Depends(get_session, scope="function")]

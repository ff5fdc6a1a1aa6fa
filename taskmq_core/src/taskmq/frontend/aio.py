"""Parts of the asyncio pool. They load asyncio."""

from taskmq.pools.cancellation import call_soon
from taskmq.pools.helper_threads import HelperThreads

"""`POST /publishes`: one request with the batches of several topics, which succeed or fail separately."""

import copy
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import httpx

from ._errors import UnavailableError, is_from_broker, is_quota, is_temporary
from ._exchange import Request
from ._json import compact
from ._messages import Acknowledgement
from ._patience import Patience, Stopwatch
from ._publish import NDJSON, Batch, acknowledgements_of
from ._session import CODES_WITHOUT_EFFECT, Attempts, Session

PATH = "/publishes"

# The largest body of a combined request, in all clients. It is below nginx's default limit of 1 MiB.
COMBINED_BYTES_MAX = 1_000_000

# An upper bound on what a batch's line adds to its messages and its topic: punctuation, `ageMs` and `writerSeq`.
ENVELOPE_BYTES = 100

# A topic's own route may accept what gets these statuses here, if a permission check reads the topic from the URL.
ACCESS_STATUSES = (401, 403, 404)


@dataclass(frozen=True, slots=True)
class Miss:
    """The result of a batch that the request has not acknowledged, and that goes to its topic's own route next."""

    may_be_stored: bool = False
    failure: UnavailableError | None = None
    """A temporary failure, after which the batch backs off. Without one, the batch is sent again at once."""
    blames_combining: bool = False
    """Whether a success on the topic's own route shows that combined requests don't work."""


type Result = list[Acknowledgement] | Miss


class CombinedRequest:
    """Is sent once. Retries, probes and the final errors are left to the topics' own routes."""

    def __init__(self, session: Session, batches: Sequence[Batch[Any]]) -> None:
        self._session = session
        self._attempts = Attempts(session)
        self._batches = batches
        now = Stopwatch()
        self._content = b"".join([_line_of(batch, now) for batch in batches])
        self.url = self._attempts.url
        self.started_at = time.monotonic()
        self.has_timed_out = False

    async def send(self, patience: Patience) -> list[Result]:
        """Returns a result for each batch, also if the whole request fails."""
        try:
            return await self._fetch_from_any_node(patience)
        except Exception as error:  # noqa: BLE001 (the topics' own routes raise it again, if it concerns them)
            return [self._miss_of(error) for _ in self._batches]

    def timeout(self) -> Miss:
        """Gives up the node's connections, and returns the result of a batch that waits no longer."""
        self._session.io.avoid_old_connections(self.url)
        return Miss(may_be_stored=True, failure=self._attempts.error("timeout", "no answer in time"))

    async def _fetch_from_any_node(self, patience: Patience) -> list[Result]:
        """Skips the nodes that refuse the connection, since nothing was sent to them."""
        for _ in range(len(self._session.nodes) - 1):
            try:
                return await self._fetch(patience)
            except httpx.ConnectError:
                self._session.nodes.failed(self.url)
                self._attempts = Attempts(self._session)
                self.url = self._attempts.url
        return await self._fetch(patience)

    async def _fetch(self, patience: Patience) -> list[Result]:
        request = Request("POST", PATH, {}, NDJSON, self._content)
        try:
            return await self._attempts.request(request, patience, self._read)
        except UnavailableError as failure:
            if failure.code != "invalid-token" or not self._session.token.is_renewable:
                raise

        # Tokens expire routinely, which is no reason to send a request for each topic.
        self._attempts.discard_token()
        return await self._attempts.request(request, patience, self._read)

    def _read(self, body: dict[str, Any]) -> list[Result]:
        return [
            _miss_of_line(result) if "problem" in result else acknowledgements_of(self._session, batch, result)
            for batch, result in zip(self._batches, body["results"], strict=True)
        ]

    def _miss_of(self, error: Exception) -> Miss:
        match error:
            case TimeoutError() | httpx.TimeoutException():
                self.has_timed_out = True
                return self.timeout()
            case UnavailableError() if is_from_broker(error.problem) and _is_worth_waiting(error):
                # Each call raises its own error, or their tracebacks would accumulate in one.
                return _backoff_after(copy.copy(error))
            case UnavailableError(code=code) if code in CODES_WITHOUT_EFFECT:
                return Miss()
            case UnavailableError(status=int(status)) if 400 <= status < 500:
                return Miss(may_be_stored=is_temporary(status), blames_combining=True)
            case httpx.ConnectError():
                self._session.nodes.failed(self.url)
                return Miss()
            case UnavailableError() | httpx.RequestError():
                self._session.nodes.failed(self.url)
        return Miss(may_be_stored=True, blames_combining=True)


def size_of(batch: Batch[Any]) -> int:
    """An upper bound on the bytes of a batch's line. JSON needs at most six bytes for a character of the topic."""
    return ENVELOPE_BYTES + 6 * len(batch.topic or "") + sum([len(line.json) for line in batch.lines])


def _line_of(batch: Batch[Any], now: Stopwatch) -> bytes:
    numbers = "".join([f',"{name}":{number}' for name, number in batch.begin_attempt(now).items()])
    messages = b",".join([line.json[:-1] for line in batch.lines])
    return b'{"topic":%b%b,"messages":[%b]}\n' % (compact(batch.topic).encode(), numbers.encode(), messages)


def _miss_of_line(result: Mapping[str, Any]) -> Miss:
    problem = result["problem"]
    retry_after = float(result.get("retryAfter", 0))
    failure = UnavailableError(problem["code"], problem.get("detail", ""), problem["status"], problem, retry_after)
    if _is_worth_waiting(failure):
        return _backoff_after(failure)
    return Miss(blames_combining=failure.status in ACCESS_STATUSES)


def _is_worth_waiting(failure: UnavailableError) -> bool:
    return failure.status is not None and is_temporary(failure.status) and not is_quota(failure.code)


def _backoff_after(failure: UnavailableError) -> Miss:
    return Miss(may_be_stored=failure.code not in CODES_WITHOUT_EFFECT, failure=failure)

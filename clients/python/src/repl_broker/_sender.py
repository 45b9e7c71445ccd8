"""Sends what waits in a queue, one batch at a time. The queues of `publish` and the backlogs of `pipe` both use it."""

from collections.abc import Callable
from contextlib import nullcontext

from ._combined_request import CombinedRequest, Miss
from ._combining import Combiner
from ._errors import RefusedError
from ._messages import Acknowledgement
from ._patience import Patience, Stopwatch
from ._permits import Permits
from ._publish import Batch, Batcher, post_once
from ._session import Attempts, Session

type Stored = list[Acknowledgement] | None
"""The acknowledgements of a batch, or `None` if another attempt must follow."""


class Sender[T]:
    """The batch size and the retry state of one queue. Only a batch's first attempt may be combined with others."""

    def __init__(self, session: Session, combiner: Combiner) -> None:
        self._session = session
        self._combiner = combiner
        self.batcher = Batcher()
        self._attempts: Attempts | None = None
        self._is_retrying = False
        self._permits: Permits | None = None
        self.has_combined = False
        """Whether the latest batch that could be combined has found others."""

    @property
    def attempts(self) -> Attempts:
        """The retry state on the queue's own route. It is created late, since most combined batches need none."""
        if self._attempts is None:
            self._attempts = Attempts(self._session)
        return self._attempts

    @property
    def has_failed_for_topic(self) -> bool:
        """Whether the last failure names a topic, as `creation-rate` does. Other topics then needn't back off."""
        return self._is_retrying and "topic" in self.attempts.failure.problem

    def reset(self) -> None:
        """Forgets the failures, so that the next attempt is a first one."""
        self._attempts = self._permits = None
        self._is_retrying = False

    async def wait(self, patience: Patience) -> None:
        """Waits until the next attempt is due. Raises the last failure if the retry timeout ends before then."""
        if self._is_retrying:
            await self.attempts.wait(patience)

    async def attempt(self, take: Callable[[], Batch[T]], patience: Patience, linger: float | None) -> Stored:
        """Makes one attempt. Raises if the retry timeout has ended, or if a batch with one item is rejected.

        Args:
            take: Returns the batch to send now, which may be empty. It may be called repeatedly, from any thread.
            linger: How many seconds a first attempt may wait for other queues, or `None` if it can't be combined.
        """
        # Threads have no event loop in common, so their batches are combined only when they linger.
        if self._is_retrying or linger is None or not (linger or self._session.io.is_async):
            return await self._send_alone(take, patience)

        stopwatch = Stopwatch()
        participant = await self._combiner.send(take, patience, linger)
        self.reset()
        if participant.result == []:
            return []

        self.has_combined = participant.batch is not None
        if isinstance(participant.result, list):
            self.batcher.stored(is_quick=self._is_quick(stopwatch))
            return participant.result

        self._permits = participant.permits
        if not (participant.batch and participant.flight and isinstance(participant.result, Miss)):
            return await self._send_alone(take, patience)
        return await self._recover(participant.flight.request, participant.batch, participant.result, take, patience)

    async def _recover(
        self, request: CombinedRequest, batch: Batch[T], miss: Miss, take: Callable[[], Batch[T]], patience: Patience
    ) -> Stored:
        """Backs off after a temporary failure of a combined batch, and otherwise sends the batch alone."""
        if not miss.may_be_stored:
            batch.note_no_effect()

        if miss.failure:
            self._is_retrying = True
            self.attempts.adopt(miss.failure, request.url, request.started_at)
            self.batcher.failed(miss.failure)
            return None

        acknowledgements = await self._send_alone(take, patience)
        if acknowledgements and miss.blames_combining:
            self._combiner.pause(request)
        return acknowledgements

    async def _send_alone(self, take: Callable[[], Batch[T]], patience: Patience) -> Stored:
        async with self._permits.hold(patience) if self._permits else nullcontext():
            batch = take()
            if not batch.lines:
                return []
            if patience.left <= 0:
                raise self.attempts.failure
            return await self._post(batch, patience)

    async def _post(self, batch: Batch[T], patience: Patience) -> Stored:
        attempts = self.attempts
        stopwatch = Stopwatch()
        try:
            acknowledgements = await post_once(self._session, attempts, batch, patience)
        except RefusedError:
            # One item may have caused the rejection of the whole batch, for example through a forbidden topic. So the
            # batch is halved, and an item fails only if it is rejected when sent alone.
            if len(batch.items) == 1:
                self.reset()
                raise
            self._is_retrying = True
            attempts.made_progress()
            self.batcher.refused()
            return None

        if acknowledgements:
            self.reset()
            self.batcher.stored(is_quick=self._is_quick(stopwatch))
        else:
            self._is_retrying = True
            self.batcher.failed(attempts.failure)
        return acknowledgements

    def _is_quick(self, stopwatch: Stopwatch) -> bool:
        return stopwatch.age < self._session.timeout / 2

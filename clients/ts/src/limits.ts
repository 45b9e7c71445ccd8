// The client's timings and bounds. This module imports nothing, which lets bundlers inline the values.

// Connections

/** Missed keep-alives after which a stream counts as dead. One may still be in flight. */
export const KEEP_ALIVES_MISSED_MAX = 2

/** Average lag of a `Date` header, which omits the milliseconds. */
export const DATE_ERROR_MS = 500

/** The timeout of the probe for a silent stream. A slower response suggests a slow link, not a buffering proxy. */
export const PROMPT_MS_MAX = 2_000

// Long polling

/** The node sends the two events of a buffering check this far apart. */
export const CHECK_MS = 2_000

/** A live message that takes this much longer to arrive than the fastest one may have been held back. */
export const LATE_MS = 1_000

/** A longer pause between timers shows a blocked event loop. In a background tab, timers fire once a second. */
export const BLOCKED_MS = 1_300

// Streams

/** If a token ends this soon after its connection opened, the client reconnects with backoff, to avoid a busy loop. */
export const SHORT_LIFE_MS = 1_000

/** How long a slow `for await` loop may stall other subscriptions before a warning is logged. */
export const HELD_BACK_MS_MAX = 3_000

/**
 * The maximum number of streams. Browsers allow six HTTP/1.1 connections to a server, and requests need one too. Two
 * more streams are allowed: a replacement, and one for new subscribers whose start the live stream has already passed.
 */
export const STREAMS_MAX = 3

/** How long streams stay apart if an intermediary rejects them together, for example for the length of the URL. */
export const MERGE_PAUSE_MS = 30_000

/**
 * How long a merge may take to connect. The client then closes all live streams but one, because the browser may have
 * no free connection.
 */
export const HANDOVER_MS = 2_000

/** A gap names at most this many topics, and leaves out the others. */
export const GAP_TOPICS_MAX = 100

/** The same limit for a gap that has `lastMissed`. */
export const DETAILED_GAP_TOPICS_MAX = 500

/** The maximum number of topics whose list of subscribers is cached. */
export const CACHED_TOPICS_MAX = 10_000

/** The stream is paused when a `for await` loop has this many unread messages. */
export const UNREAD_MAX = 1_000

// The start of a subscription

/**
 * Bounds for the margin by which a new stream begins before the call of `subscribe`. A request that takes longer than
 * the margin must be repeated. A long margin replays more of a busy topic, so it shrinks once the round trip is known.
 */
export const MARGIN_MS_MIN = 1_000
export const MARGIN_MS_MAX = 5_000

/** After skipping this much unwanted history, the client reopens the stream further ahead. */
export const SKIPPED_CHARS_MAX = 32_000

/** On a link that needs a margin this long, reopening the stream would take longer than skipping its history. */
export const SLOW_MARGIN_MS = 3_000

/** A stream that begins at most this long before a call counts as beginning at the call. */
export const TOLERANCE_MS = 100

/**
 * After this many connections for one start, the client stops trying for a smaller margin: round trips vary too much.
 */
export const CONNECTIONS_MAX = 4

/** An estimate of the cluster time allows for a device whose clock runs fast, and a new leader whose clock is behind. */
export const DRIFT_MAX = 0.001
export const SKEW_MS_MAX = 1_000

// Requests

/** The most that is read of an error response. The broker's are smaller, and a proxy's error page may never end. */
export const ERROR_BYTES_MAX = 256 * 1_024

/**
 * The most that is read of a response. A page of history has up to 4 MiB, which JSON escapes can make six times larger.
 */
export const RESPONSE_BYTES_MAX = 64 * 1_024 * 1_024

/** A request up to this length can't really be too large, so a proxy's 413 or 414 for it is not believed. */
export const SMALL_REQUEST_CHARS_MAX = 1_024

/** The longest `Retry-After` accepted from a proxy. A maintenance page may ask for an hour, and be gone in a minute. */
export const FOREIGN_RETRY_MS_MAX = 15_000

/** The slowest uplink that a retry allows for: 64 kbit/s. */
export const UPLOAD_CHARS_PER_MS = 8

/** How long the list of nodes counts as fresh while nothing fails. */
export const NODE_LIST_TTL_MS = 5 * 60_000

/** How long something may fail before a warning is logged. */
export const WARN_AFTER_MS = 3_000

// New tokens after rejections

/** How long a new token counts against the limits below, unless its request succeeds. */
export const RENEWAL_WINDOW_MS = 5_000

/**
 * How many useless tokens are fetched for the same request. The second lets an application catch a rejection, grant the
 * permission, and try again.
 */
export const USELESS_PER_REQUEST_MAX = 2

/** How many useless tokens are fetched for all requests of one kind, such as all streams or all `POST` requests. */
export const USELESS_PER_GROUP_MAX = 4

/**
 * Once a limit on useless tokens is reached, an operation that depends on a new token waits this long for each fetch.
 */
export const RENEWAL_THROTTLE_MS = 1_000

/** An operation fails at the latest when this many of its tokens were invalid. */
export const INVALID_TOKENS_MAX = 4

/** How long a stream keeps asking for a token that hasn't expired. A sign-in library may still be renewing its own. */
export const EXPIRY_GRACE_MS = 15_000

/** How often the backoff doubles while tokens are expired. By default, a valid token is then noticed within 3.2 s. */
export const EXPIRY_DOUBLINGS_MAX = 4

/** Fraction of its lifetime after which a token is replaced. */
export const RENEW_AFTER = 0.8

/** The shortest time before a token is renewed. It prevents a busy loop with tokens that are always about to expire. */
export const RENEW_MS_MIN = 1_000

/** Calls of the application belong to one burst until they pause for this long. */
export const BURST_GAP_MS = 1_000

/** How many calls of a burst try a failing token route at once, since it may have recovered. */
export const BACKOFF_SKIPS_MAX = 2

// Publishing

/** The maximum size of a batch. The limit is lowered after a timeout. */
export const BATCH_CHARS_MAX = 200_000

/** After a timeout, the limit is a quarter of the failed batch plus this minimum. Each success raises it by a tenth. */
export const BATCH_CHARS_MIN = 1_000
export const BATCH_GROWTH = 1.1

/** How long a `latest` value is retried by default. After that it is stale. */
export const LATEST_RETRY_TIMEOUT_MS = 2_000

/** Longest backoff of a `latest` value, which would otherwise be stale before its next attempt. */
export const LATEST_BACKOFF_MS_MAX = 500

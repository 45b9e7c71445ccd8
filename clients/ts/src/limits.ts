// The client's timings and bounds. This module imports nothing, which lets bundlers inline the values.

// Connections

/** Missed keep-alives after which a stream counts as dead. One may still be in flight. */
export const KEEP_ALIVES_MISSED_MAX = 2

/** Average lag of a `Date` header, which omits the milliseconds. */
export const DATE_ERROR_MS = 500

/** If another response takes longer, a stream's silence may be due to a slow link, and not to a buffer. */
export const PROMPT_MS_MAX = 2_000

// Long polling

/** The node sends the two events of a check this far apart. */
export const CHECK_MS = 2_000

/** A live message that takes this much longer to arrive than the fastest one may have been held back. */
export const LATE_MS = 1_000

/** A longer pause between timers shows a blocked event loop. In a background tab, timers fire once a second. */
export const BLOCKED_MS = 1_300

// Streams

/** A connection whose token ends sooner than this is reopened with backoff: the next may fare no better. */
export const SHORT_LIFE_MS = 1_000

/** How long a loop may hold other subscriptions back before a warning is logged. */
export const HELD_BACK_MS_MAX = 3_000

/**
 * Maximum number of streams, not counting a replacement, and one for new subscribers that a live stream has passed.
 * Browsers allow six HTTP/1.1 connections to a server, and requests need one too.
 */
export const STREAMS_MAX = 3

/** How long streams stay apart if an intermediary rejects them together, for example for the length of the URL. */
export const MERGE_PAUSE_MS = 30_000

/** How long several live streams wait for a replacement's response, which may need one of their connections. */
export const HANDOVER_MS = 2_000

/** A gap names at most this many topics, and leaves out the others. */
export const GAP_TOPICS_MAX = 100

/** The same limit for a gap that has `lastMissed`. */
export const DETAILED_GAP_TOPICS_MAX = 500

/** Topics whose subscribers are cached. */
export const CACHED_TOPICS_MAX = 10_000

/** Unread messages at which the stream is paused. */
export const UNREAD_MAX = 1_000

// The start of a subscription

/**
 * How long a request may take to reach a node without being repeated. A longer margin replays more of a busy topic, so
 * it shrinks once the client knows its round trip.
 */
export const MARGIN_MS_MIN = 1_000
export const MARGIN_MS_MAX = 5_000

/** After this much history that no subscriber wants, another round trip is likely to cost less than the rest. */
export const SKIPPED_CHARS_MAX = 32_000

/** That doesn't hold on a link that is slow enough to need this margin. */
export const SLOW_MARGIN_MS = 3_000

/** A stream that begins at most this long before a call counts as beginning at the call. */
export const TOLERANCE_MS = 100

/** After this many connections, any margin is accepted, since round trips vary too much to find a tight one. */
export const CONNECTIONS_MAX = 4

/** An estimate of the cluster time allows for a device whose clock runs fast, and a new leader whose clock is behind. */
export const DRIFT_MAX = 0.001
export const SKEW_MS_MAX = 1_000

// Requests

/** No problem document is larger, and an error page may never end. */
export const ERROR_BYTES_MAX = 256 * 1_024

/** A page of history has 4 MiB of messages, and JSON may take six bytes for one. */
export const RESPONSE_BYTES_MAX = 64 * 1_024 * 1_024

/** A proxy or gateway that finds a request of this length too large has another problem. */
export const SMALL_REQUEST_CHARS_MAX = 1_024

/** How far a proxy's `Retry-After` counts. A maintenance page may ask for an hour, and be gone in a minute. */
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

/** The limit for one request. It is not 1, since an application may catch a rejection, grant the right, and try again. */
export const USELESS_PER_REQUEST_MAX = 2

/** The limit for all requests of a group. */
export const USELESS_PER_GROUP_MAX = 4

/** Beyond these limits, an operation that must not fail without a new token waits this long for each. */
export const RENEWAL_THROTTLE_MS = 1_000

/** An operation fails at the latest when this many of its tokens were invalid. */
export const INVALID_TOKENS_MAX = 4

/** How long a stream keeps asking for a token that hasn't expired. A sign-in library may still be renewing its own. */
export const EXPIRY_GRACE_MS = 15_000

/** How often the backoff doubles meanwhile. By default, a renewed token is then noticed within 3.2 s. */
export const EXPIRY_DOUBLINGS_MAX = 4

/** Fraction of its lifetime after which a token is replaced. */
export const RENEW_AFTER = 0.8

/** Shortest time before a replacement. Prevents a busy loop with tokens that are always about to expire. */
export const RENEW_MS_MIN = 1_000

/** Calls of the application belong to one burst until they pause for this long. */
export const BURST_GAP_MS = 1_000

/** How many calls of a burst try a failing token route at once, since it may have recovered. */
export const BACKOFF_SKIPS_MAX = 2

// Publishing

/** The size of a request, until one has timed out. */
export const BATCH_CHARS_MAX = 200_000

/** After a timeout, requests have a quarter of the size and this much, and grow by a tenth with each success. */
export const BATCH_CHARS_MIN = 1_000
export const BATCH_GROWTH = 1.1

/** How long a `latest` value is retried by default. After that it is stale. */
export const LATEST_RETRY_TIMEOUT_MS = 2_000

/** Longest backoff of a `latest` value, which would otherwise be stale before its next attempt. */
export const LATEST_BACKOFF_MS_MAX = 500

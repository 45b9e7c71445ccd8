// The client's timings and bounds. This module imports nothing, which lets bundlers inline the values.

// Connections

/** A stream counts as dead after this many missed heartbeats. A single missed one may merely be delayed. */
export const KEEP_ALIVES_MISSED_MAX = 2

/** A heartbeat counts as missed after a silence of this many intervals, which allows for delays on the way. */
export const KEEP_ALIVE_OVERDUE = 1.2

/** Average lag of a `Date` header, which omits the milliseconds. */
export const DATE_ERROR_MS = 500

/**
 * If a new stream sends nothing, the client requests `/livez` with this timeout. A prompt response shows that a proxy
 * buffers the stream, while a slower one suggests a slow link.
 */
export const PROMPT_MS_MAX = 2_000

/** In a browser, how often the client compares its clocks, to notice that the device has slept. */
export const CLOCK_CHECK_MS = 1_000

/** The page counts as having been suspended if that check is this late. Background tabs delay timers by a second. */
export const SUSPENDED_MS_MIN = 2_000

/** After a wake-up, how much longer a request in flight may stay silent before it is sent again. */
export const WAKEUP_TIMEOUT_MS = 500

/** An `XMLHttpRequest` keeps all text that it has received. A live stream is replaced after this many characters. */
export const XHR_RENEW_CHARS = 4_000_000

/** An `XMLHttpRequest` is aborted after this many characters, even if no replacement has taken over. */
export const XHR_CHARS_MAX = 2 * XHR_RENEW_CHARS

// Long polling

/** To test for a buffering proxy, the client requests two events, which the node sends this far apart. */
export const CHECK_MS = 2_000

/**
 * If a live message's latency exceeds the lowest one seen by this much, the client tests for a buffering proxy.
 * A subscription with `latest` skips messages that are this late.
 */
export const LATE_MS = 1_000

/**
 * If no timer fires for this long, the event loop counts as blocked. The value is above one second, the interval to
 * which browsers throttle the timers of a background tab.
 */
export const BLOCKED_MS = 1_300

// Streams

/**
 * If a token expires or is revoked this soon after its connection opened, the client reconnects with backoff, to avoid
 * a busy loop.
 */
export const SHORT_LIFE_MS = 1_000

/**
 * The maximum number of streams. Browsers allow six HTTP/1.1 connections to a server, and requests need one too. Two
 * extra streams may exist briefly: one that is replacing others, and one for new subscribers that would miss messages
 * if they joined an open stream.
 */
export const STREAMS_MAX = 3

/** How long to wait before merging streams again if a proxy has rejected the merge, for example for its long URL. */
export const MERGE_PAUSE_MS = 30_000

/**
 * How long a stream that merges several others may take to connect. After that, the client closes all but one of the
 * old streams, because they may be using up the browser's connections.
 */
export const REPLACEMENT_TIMEOUT_MS = 2_000

/** The broker's limit on the topics, patterns, presence and users of one stream, together. */
export const SELECTORS_MAX = 256

/** A gap names at most this many topics, and leaves out the others. */
export const GAP_TOPICS_MAX = 100

/** The maximum number of topics that a gap names if the stream was requested with `gaps=detailed`. */
export const DETAILED_GAP_TOPICS_MAX = 500

/** The maximum number of topics whose list of subscribers is cached. */
export const CACHED_TOPICS_MAX = 10_000

/** When a `for await` loop has this many unread messages, its stream is paused if nothing else depends on it. */
export const UNREAD_MAX = 1_000

/**
 * If the stream continues, how much more the loop may have unread before its subscription is suspended. The socket
 * buffers of a paused stream hold about as much. It lets a loop get all of a burst that its topic doesn't retain.
 */
export const EXCESS_CHARS_MAX = 4_000_000

// The start of a subscription

/**
 * A new stream asks for some history from before the call of `subscribe`, so that nothing is missed while the request
 * travels. These are the bounds of that margin. The maximum applies until a round trip has been measured.
 */
export const MARGIN_MS_MIN = 1_000
export const MARGIN_MS_MAX = 5_000

/** After skipping this much unwanted history, the client reopens the stream further ahead. */
export const SKIPPED_CHARS_MAX = 32_000

/**
 * If slow round trips require a margin of this length, the client reads through unwanted history, because reopening the
 * stream further ahead would take longer.
 */
export const SLOW_MARGIN_MS = 3_000

/** A stream that begins at most this long before a call of `subscribe` counts as beginning exactly at the call. */
export const TOLERANCE_MS = 100

/**
 * How many connections a new subscription may use to find a start close to its `subscribe` call. The limit matters if a
 * gateway hides the node's time, and round trips vary widely.
 */
export const CONNECTIONS_MAX = 4

/**
 * Allowances that keep an estimate of the cluster time from being too late: the rate at which the device's clock may
 * run fast, and how far a new leader's clock may be behind.
 */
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

/** The upload speed (64 kbit/s) that is assumed when extending the timeout of a large request that has timed out. */
export const UPLOAD_CHARS_PER_MS = 8

/** How long the list of nodes counts as fresh while nothing fails. */
export const NODE_LIST_TTL_MS = 5 * 60_000

/** How long something may fail before a warning is logged. */
export const WARN_AFTER_MS = 3_000

// New tokens after rejections

/**
 * A token that was fetched after a rejection is called useless until the retried request succeeds. It counts against
 * the limits below for this long.
 */
export const RENEWAL_WINDOW_MS = 5_000

/**
 * How many new tokens are fetched for a request that keeps being rejected. With two, an application can catch the first
 * failure, grant the missing permission, and repeat the request.
 */
export const USELESS_PER_REQUEST_MAX = 2

/** The limit on new tokens that don't help, for all requests of one kind, such as all streams or all `POST`s. */
export const USELESS_PER_GROUP_MAX = 4

/** The delay before each token fetch, for operations that may still fetch one after a limit above is reached. */
export const RENEWAL_THROTTLE_MS = 1_000

/** An operation fails at the latest when this many of its tokens were invalid. */
export const INVALID_TOKENS_MAX = 4

/**
 * How long a stream keeps calling a `token` function that returns expired tokens. After a device wakes, a sign-in
 * library may need some seconds to refresh its cached token.
 */
export const EXPIRY_GRACE_MS = 15_000

/** How often the backoff doubles while tokens are expired. By default, a valid token is then noticed within 3.2 s. */
export const EXPIRY_DOUBLINGS_MAX = 4

/** Fraction of its lifetime after which a token is replaced. */
export const RENEW_AFTER = 0.8

/** The shortest time before a token is renewed. It prevents a busy loop with tokens that are always about to expire. */
export const RENEW_MS_MIN = 1_000

/** Publishes, requests and subscriptions that follow each other within this time count as one burst. */
export const BURST_GAP_MS = 1_000

/** How many calls in a burst may retry a failing `token` function at once, without waiting for the backoff. */
export const BACKOFF_SKIPS_MAX = 2

// Publishing

/**
 * How long a publish is retried by default. The broker remembers idempotency keys for ten minutes; retrying for longer
 * could store a message twice.
 */
export const PUBLISH_RETRY_TIMEOUT_MS = 9 * 60_000

/** The maximum size of a batch. The limit is lowered after a timeout. */
export const BATCH_CHARS_MAX = 200_000

/**
 * After a timeout, the batch size limit becomes a quarter of the failed batch's size plus this minimum. Each success
 * raises it by a tenth.
 */
export const BATCH_CHARS_MIN = 1_000
export const BATCH_GROWTH = 1.1

/** The maximum size of a combined request's body, as in all clients. nginx's default limit is 1 MiB. */
export const COMBINED_BYTES_MAX = 1_000_000

/**
 * How long combining pauses after a combined request has timed out, or has failed where the topics' own routes work.
 * The pause doubles each time that this happens again.
 */
export const COMBINING_PAUSE_MS_MIN = 5_000
export const COMBINING_PAUSE_MS_MAX = 300_000

/** The default retry timeout of a publish with `latest: true`, whose value soon becomes stale. */
export const LATEST_RETRY_TIMEOUT_MS = 2_000

/** The longest backoff of a publish with `latest: true`, so that it can be retried within its short timeout. */
export const LATEST_BACKOFF_MS_MAX = 500

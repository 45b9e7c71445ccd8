/**
 * The members that the build shortens. They belong to the core, which every page loads, and never leave the package: no
 * application, broker, platform or other tab reads or writes them. A member that is missing here only costs bytes.
 */
export const INTERNAL_NAMES = `
  acknowledge adapt asked avoid backoffMs begin beginsEarlier buffering canRenew chars choose closing createOwnStreams
  createSkipping currentGeneration cursors deletions denial discard dispatch dispatcher drained earlier endsAt
  expectsRejection expiry expiryWaitMs failover failures generation hasTime hasUserChanged hold holders idleMs
  interruptions invalidate isAbsent isBrowser isChecking isDecided isFetched isFresh isLate isPolling isRejected
  isRenewed isRepeatable isRequest isSendable isSent isUnreadable isUp isValidFor learn leave linger lingerers listen
  marginMs mayChange mustReplace naming needs newToken newest nextNodes notBefore onChunk onIdle onOver onSettled pass
  positions prefetch presumedUser probes publishes reach received receivedAt reconnect record recordCall refreshes
  rejectedMs rejections releasePresence renewals renewed replaces retries retryAll roundTripMs roundedTime sendShared
  sendsCookies session settle shownState skipAhead succeeded successor takeDueForCheck takeOver takeTurn timeoutMs
  tokens topicEnded tried turn unsettle unsettled upTo uploadMs userChanges userSince usesXhr waitMs wakeups wanted
`
  .trim()
  .split(/\s+/)

import {useEffect, useRef, useState} from 'react'

import type {StoreStart} from './message-store.js'

/** Two dates count as the same offset from the current time if their ages differ by less than this. */
const JITTER_MS_MAX = 1_000

/**
 * Returns a key that changes when a subscription has to start again from another position.
 *
 * `{since: new Date(Date.now() - 60_000)}` differs in each render, and resubscribing causes another render. To avoid
 * that loop, a new `Date` object that lies equally far in the past counts as unchanged. The comparison runs in an
 * effect, because Next.js doesn't prerender a component that reads the clock while rendering.
 */
export function useStartKey(from: StoreStart): string {
  const {since} = Object(from) as {since?: Date}
  const key = JSON.stringify(from)
  const [keyOfDate, setKeyOfDate] = useState(key)
  const last = useRef<{since?: Date | undefined; ageMs: number}>({ageMs: NaN})
  const isNew = since !== last.current.since

  useEffect(() => {
    const ageMs = Date.now() - Number(since)
    const hasSameAge = Math.abs(ageMs - last.current.ageMs) < JITTER_MS_MAX
    if (isNew && !hasSameAge) setKeyOfDate(key)

    // If two renders pass the same `Date` object, the application doesn't recompute it on each render. `NaN` then makes
    // any new date count as a deliberate change.
    last.current = {since, ageMs: isNew ? ageMs : NaN}
  })

  return since && last.current.since ? keyOfDate : key
}

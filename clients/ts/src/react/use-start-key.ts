import {useEffect, useRef, useState} from 'react'

import type {StartPosition} from '../index.js'

/** By how much the age of a date that follows the clock may differ between two renders, of which one may be slow. */
const JITTER_MS_MAX = 1_000

/**
 * Text that changes when a subscription has to start again from another position.
 *
 * `{since: new Date(Date.now() - 60_000)}` differs in each render, and each start causes a render. So a date that is
 * always a new object, and always of the same age, counts as unchanged. An effect decides that: Next.js doesn't prerender
 * a component that reads the clock.
 */
export function useStartKey(from: StartPosition): string {
  const {since} = Object(from) as {since?: Date}
  const key = JSON.stringify(from)
  const [keyOfDate, setKeyOfDate] = useState(key)
  const last = useRef<{since?: Date | undefined; ageMs: number}>({ageMs: NaN})
  const isNew = since !== last.current.since
  useEffect(() => {
    const ageMs = Date.now() - Number(since)
    if (isNew && !(Math.abs(ageMs - last.current.ageMs) < JITTER_MS_MAX)) setKeyOfDate(key)
    // The application keeps a date that it passes twice, so the next one is meant as a change, whatever its age.
    last.current = {since, ageMs: isNew ? ageMs : NaN}
  })
  return since && last.current.since ? keyOfDate : key
}

import {useInsertionEffect, useRef} from 'react'

/**
 * Returns a ref with the value of the last committed render, for callbacks that outlive the render that created them.
 */
export function useLatest<T>(value: T): {readonly current: T} {
  const latest = useRef(value)
  useInsertionEffect(() => {
    latest.current = value
  })
  return latest
}

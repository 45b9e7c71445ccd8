/** What a client knows about buffering on its network, and how it reads events as a result. */
export interface Buffering {
  /** Whether new connections poll. */
  isPolling: boolean
  /** Whether `isPolling` is final, so that the network isn't checked. */
  readonly isDecided: boolean
  /** The earliest time for the next buffering check. */
  notBefore: number
}

export function createBuffering(transport: 'stream' | 'polling' | undefined): Buffering {
  return {isPolling: transport === 'polling', isDecided: !!transport, notBefore: 0}
}

import type {Client, Member} from '../index.js'
import {createListeners, type Listeners} from './listeners.js'

/** Immutable: React compares it by identity. */
export interface PresenceState {
  /** In the order in which they joined. */
  readonly members: readonly Member[]
  readonly isReady: boolean
}

/** The members of one topic, as a store for `useSyncExternalStore`. */
export interface PresenceStore extends Pick<Listeners, 'subscribe'> {
  snapshot(): PresenceState
  /** The state before the members are known, for rendering on a server. */
  serverSnapshot(): PresenceState
}

const EMPTY: PresenceState = {members: [], isReady: false}

export function createPresenceStore(client: Client, topic: string): PresenceStore {
  let view = EMPTY
  const show = (members: ReadonlyMap<string, Member>): void => {
    const inOrder = [...members.values()].sort((one, other) => (one.since < other.since ? -1 : 1))
    view = {members: inOrder, isReady: true}
    listeners.changed()
  }
  const listeners = createListeners(() => client.presence(topic, {onChange: show}))
  return {subscribe: listeners.subscribe, snapshot: () => view, serverSnapshot: () => EMPTY}
}

import type {Requester} from '../requests/request.js'
import type {StateStore} from '../requests/state.js'
import type {Transport} from '../streams/transport.js'
import type {Context} from './context.js'

/** What identifies a client. */
interface Handle {
  readonly onState: StateStore['listen']
}

/**
 * The parts of each client, for functions that are imported separately. The key is the client's `onState`, which a copy
 * or a proxy of the client has too. An application's own implementation of `Client` has no entry.
 */
export const internals = new WeakMap<Handle['onState'], readonly [Context, Transport, Requester['request']]>()

/** The context of a client, or `undefined` for an application's own implementation of `Client`. */
export function contextOf(client: Handle): Context | undefined {
  const [context] = internals.get(client.onState) ?? []
  return context
}

/** The context of a client whose `request` may be bypassed, because the application hasn't wrapped that method. */
export function unwrappedContextOf(client: Handle & Requester): Context | undefined {
  const [context, , request] = internals.get(client.onState) ?? []
  return request === client.request ? context : undefined
}

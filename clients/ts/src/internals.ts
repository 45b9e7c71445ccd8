import type {Client} from './client.js'
import type {Context} from './context.js'
import type {Transport} from './transport.js'

/**
 * The parts of each client, for functions that are imported separately. The key is the client's `onState`, which a copy
 * or a proxy of the client has too. An application's own implementation of `Client` has no entry.
 */
export const internals = new WeakMap<Client['onState'], readonly [Context, Transport]>()

/** The context of a client, or `undefined` for an application's own implementation of `Client`. */
export function contextOf(client: Pick<Client, 'onState'>): Context | undefined {
  const [context] = internals.get(client.onState) ?? []
  return context
}

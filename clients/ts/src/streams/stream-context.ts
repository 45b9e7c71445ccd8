import type {RequestContext} from '../requests/request-context.js'
import type {Buffering} from './buffering.js'

/** What streams need of their client. */
export interface StreamContext extends RequestContext {
  readonly credentials: 'include' | 'same-origin' | 'omit' | undefined
  /** Whether a connection that opens now uses `XMLHttpRequest` instead of `fetch`. */
  readonly usesXhr: () => boolean
  readonly buffering: Buffering
  readonly keepAliveMs: number
  /** The user's id, for brokers that require no token. */
  readonly user: string | undefined
  /** Whether to ask for gzip. */
  readonly compress: boolean | undefined
}

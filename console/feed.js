// The page's data source: a stream of cluster status samples from this node or, when it is down, from another.

import {PAGE_NODE_URL, RefusedError, events, session} from './api.js'
import {parseResponse} from './json.js'
import {isUp} from './topology.js'

/** Four missed samples: there is one each second. */
const IDLE_TIMEOUT_MS = 4_000

/** Wait after all known nodes have failed. */
const RETRY_MS = 1_000

/**
 * Reports samples for as long as the page lives.
 *
 * @param {{onSample: Function, onUnreachable: Function, onUnauthorized: Function}} handlers Called with each sample,
 * and whether it is the first of its connection; when no node can be reached, with a node's reason if it gave one; and
 * with the error of a node that requires another token, which ends the stream.
 */
export async function watch(handlers) {
  let urls = [session.url]
  let nodesUp = []
  for (;;) {
    let hasReceived = false
    let reason
    for (const url of urls) {
      try {
        for await (const {data} of events(`${url}/console/feed`, {idleTimeoutMs: IDLE_TIMEOUT_MS})) {
          const sample = parseResponse(data)
          // Behind a load balancer, another stream of the page may come from any node.
          const wereUp = nodesUp
          nodesUp = sample.cluster.nodes.filter(isUp).map(({id}) => id)
          if (url !== session.url || wereUp.some((id) => !nodesUp.includes(id))) reportLostNode()
          session.url = url
          urls = byPreference(url, sample.cluster.nodes)
          // In a microtask, so that an error in a view doesn't count as a lost connection.
          queueMicrotask(handlers.onSample.bind(handlers, sample, !hasReceived))
          hasReceived = true
        }
      } catch (error) {
        if (error instanceof RefusedError && (error.status === 401 || error.status === 403 || error.isAuthServiceDown)) return handlers.onUnauthorized(error)
        if (error instanceof RefusedError) reason = error.message
      }
      // After losing a node, try the next one at once, in the last known order.
      if (hasReceived) break
    }
    if (hasReceived) {
      reportLostNode()
      urls.push(urls.shift())
      continue
    }
    handlers.onUnreachable(reason)
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS))
  }
}

function reportLostNode() {
  session.nodes.dispatchEvent(new Event('lost'))
}

/**
 * The nodes to try: the current one first, then those that are up. Always includes the node that served the page, which
 * is also the only one that may get the token.
 */
function byPreference(url, nodes) {
  if (session.token) return [PAGE_NODE_URL]
  const up = nodes.filter(({state}) => state === 'up').map(({clientUrl}) => clientUrl)
  const all = nodes.map(({clientUrl}) => clientUrl)
  return [...new Set([url, ...up, PAGE_NODE_URL, ...all])]
}

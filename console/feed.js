// The feed of the page: a stream of samples from this node or, when it is down, from another.

import {HOME, Refused, events, session} from './api.js'

/** Four missed samples: there is one each second. */
const SILENCE_MS = 4_000

/** Wait after all known nodes have failed. */
const PAUSE_MS = 1_000

/**
 * Reports samples for as long as the page lives.
 *
 * @param {{sample: Function, away: Function, locked: Function}} handlers Called with each sample, and whether it is the
 * first of its connection; when no node can be reached, with a node's reason if it gave one; and with the error of a
 * node that requires another token, which ends the feed.
 */
export async function watch(handlers) {
  let urls = [session.url]
  for (;;) {
    let wasHeard = false
    let reason
    for (const url of urls) {
      try {
        for await (const {data} of events(`${url}/console/feed`, {silenceMs: SILENCE_MS})) {
          const sample = JSON.parse(data)
          if (!sample.history) throw new Refused(200, {detail: `${url} runs an older version: open its own console.`})
          session.url = url
          urls = byPreference(url, sample.cluster.nodes)
          // On its own, so that an error in a view doesn't count as a lost connection.
          queueMicrotask(handlers.sample.bind(handlers, sample, !wasHeard))
          wasHeard = true
        }
      } catch (error) {
        if (error instanceof Refused && (error.status === 401 || error.status === 403 || error.isAboutSession)) return handlers.locked(error)
        if (error instanceof Refused) reason = error.message
      }
      // After losing a node, try the next one at once, in the order known last.
      if (wasHeard) break
    }
    if (wasHeard) {
      urls.push(urls.shift())
      continue
    }
    handlers.away(reason)
    await new Promise((resolve) => setTimeout(resolve, PAUSE_MS))
  }
}

/**
 * The nodes to try: the present one first, then those that are up. Always includes the node that served the page, which
 * is also the only one that may get the token.
 */
function byPreference(url, nodes) {
  if (session.token) return [HOME]
  const up = nodes.filter(({state}) => state === 'up').map(({clientUrl}) => clientUrl)
  const all = nodes.map(({clientUrl}) => clientUrl)
  return [...new Set([url, ...up, HOME, ...all])]
}

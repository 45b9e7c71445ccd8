import {concurrently, repl, serve, settings} from './worker.js'

const {url, watchers, events} = settings
/** @type {string[]} */
const seen = []
let wake = () => {}

/** @param {unknown} data */
function see(data) {
  seen.push(/** @type {{name: string}} */ (data).name)
  if (seen.length === watchers * events) wake()
}

/** @param {(client: ReturnType<typeof repl.createClient>) => {ready: Promise<unknown>}} watch */
async function watchWith(watch) {
  await concurrently(watchers, () => watch(repl.createClient({url})).ready)
  return async () => {
    if (seen.length < watchers * events) await new Promise((resolve) => (wake = () => resolve(null)))
    return seen.splice(0)
  }
}

await serve({
  join: () => watchWith((client) => client.presence('room', {onJoin: ({data}) => see(data)})),
  message: () => watchWith((client) => client.subscribe('news', ({value}) => see(value))),
})

import {importPeer, repl, serve, settings} from './worker.js'

const {url, count, pageSize} = settings

await serve({
  async repl() {
    const client = repl.createClient({url})
    return async () => {
      let characters = 0
      for await (const {value} of repl.history(client, 'values', {pageSize})) {
        characters += /** @type {{text: string}} */ (value).text.length
      }
      return characters
    }
  },
  async redis() {
    const {Redis} = await importPeer('ioredis')
    const client = new Redis(url)
    return async () => {
      let characters = 0
      let start = '-'
      for (let read = 0; read < count; read += pageSize) {
        const page = await client.xrange('values', start, '+', 'COUNT', pageSize)
        for (const [, fields] of page) characters += JSON.parse(fields[1]).text.length
        start = `(${page.at(-1)[0]}`
      }
      return characters
    }
  },
})

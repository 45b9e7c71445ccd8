import {once} from 'node:events'
import {readFile} from 'node:fs/promises'
import {createServer} from 'node:http'

import {HUB_PATH} from './hub.js'

const PACKAGES = new URL('../node_modules/', import.meta.url)

const PAGE = `<!doctype html>
<title>Books</title>
<script type="importmap">{"imports": {"@hotwired/turbo": "/@hotwired/turbo/dist/turbo.es2017-esm.js"}}</script>
<script>
  function show(title) {
    document.querySelector('ol').appendChild(document.createElement('li')).textContent = title
  }
</script>
<ol id="titles"></ol>`

/**
 * Starts a web application, and returns its origin. It serves the installed packages, and at `/` a page with a list
 * that `show(title)` adds to. `/?cookie=name=value` also sets a cookie for the Mercure hub.
 *
 * @param {import('node:test').TestContext} t
 */
export async function startApplication(t) {
  const server = createServer(async (request, response) => {
    const {pathname, searchParams} = new URL(request.url, 'http://localhost')
    if (pathname === '/') {
      const cookie = searchParams.get('cookie')
      if (cookie) response.setHeader('Set-Cookie', `${cookie}; Path=${HUB_PATH}; Secure; HttpOnly; SameSite=Strict`)
      return response.writeHead(200, {'Content-Type': 'text/html; charset=utf-8'}).end(PAGE)
    }
    // Packages that expect a bundler import without the extension.
    const file = new URL(`.${pathname.replace(/(\.js)?$/, '.js')}`, PACKAGES)
    const script = await readFile(file).catch(() => undefined)
    response.writeHead(script ? 200 : 404, {'Content-Type': 'text/javascript; charset=utf-8'}).end(script)
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  t.after(() => {
    server.closeAllConnections()
    server.close()
  })
  return `http://127.0.0.1:${server.address().port}`
}

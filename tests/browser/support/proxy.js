import assert from 'node:assert/strict'
import {spawn, spawnSync} from 'node:child_process'
import {once} from 'node:events'
import {mkdtempSync, rmSync, writeFileSync} from 'node:fs'
import {tmpdir} from 'node:os'
import {join} from 'node:path'

import {freePorts} from './broker.js'
import {Document} from './document.js'
import {until} from './until.js'

/** For each proxy of docs/reverse-proxy.md: the section and language of its block, its port, and what makes a whole file of the block. */
export const PROXIES = {
  nginx: {
    section: 'nginx',
    language: 'nginx',
    port: 8001,
    wrap: (text) => `daemon off; pid pid; error_log stderr; events {} http { ${text} }`,
  },
  haproxy: {section: 'HAProxy', language: 'haproxy', port: 8002, wrap: (text) => text},
  caddy: {section: 'Caddy', language: 'caddyfile', port: 8003, wrap: (text) => `{\n  admin off\n  auto_https off\n}\n${text}`},
}

/** Command lines of the proxies. */
const COMMANDS = {
  nginx: (dir) => ['nginx', '-p', dir, '-c', join(dir, 'config')],
  haproxy: (dir) => ['haproxy', '-db', '-f', join(dir, 'config')],
  caddy: (dir) => ['caddy', 'run', '--adapter', 'caddyfile', '--config', join(dir, 'config')],
}

/**
 * A proxy's configuration in docs/reverse-proxy.md.
 *
 * @param {keyof PROXIES} name
 * @param {string} [diff] The changes that another page makes to it. Blank lines separate the hunks.
 */
export function configurationOf(name, diff) {
  const {section, language} = PROXIES[name]
  let {text} = Document.of('docs/reverse-proxy.md').codeBlocks(section, language, 'text')
  for (const hunk of diff?.split(/(?<=\n)\n/) ?? []) {
    const without = (lines) => hunk.replace(lines, '').replace(/^./gm, '')
    const around = text.split(without(/^\+.*\n/gm))
    assert.equal(around.length, 2, `this must match the configuration of ${name} exactly once:\n${hunk}`)
    text = around.join(without(/^-.*\n/gm))
  }
  return text
}

/** The reason to skip a test of this program, if it is not installed. */
export function skipWithout(name) {
  return spawnSync('sh', ['-c', `command -v ${name}`]).status === 0 ? false : `${name} is not installed`
}

/** Starts a proxy, which runs until the test ends, and returns its URL once a node answers there. */
export async function startProxy(t, name, configuration, port) {
  const url = `http://127.0.0.1:${port}`
  await runProxy(t, name, configuration, async () => (await fetch(`${url}/livez`).catch(() => undefined))?.ok)
  return url
}

/** Starts an nginx that sends each request to the next of these nodes, and may buffer streams although they forbid it. */
export async function startBalancingNginx(t, urls, isBuffering) {
  const port = await freePorts()
  const servers = urls.map((url) => `server ${new URL(url).host} max_fails=0;`).join(' ')
  const mode = isBuffering ? 'proxy_http_version 1.0; proxy_ignore_headers X-Accel-Buffering;' : 'proxy_http_version 1.1; proxy_set_header Connection "";'
  return startProxy(t, 'nginx', `daemon off; pid pid; error_log stderr; events { worker_connections 8192; } http {
    access_log off;
    upstream nodes { ${servers} keepalive 256; }
    server { listen 127.0.0.1:${port}; location / { ${mode} proxy_set_header Host localhost; proxy_pass http://nodes; } }
  }`, port)
}

/** Starts a proxy, which runs until the test ends, and waits until `isUp` says so. */
export async function runProxy(t, name, configuration, isUp) {
  const dir = mkdtempSync(join(tmpdir(), `repl-${name}-`))
  writeFileSync(join(dir, 'config'), configuration)
  const [program, ...args] = COMMANDS[name](dir)
  // Caddy stores files in these directories.
  const env = {...process.env, XDG_DATA_HOME: dir, XDG_CONFIG_HOME: dir, HOME: dir}
  const child = spawn(program, args, {env, stdio: ['ignore', 'ignore', 'pipe']})
  let log = ''
  child.stderr.setEncoding('utf8').on('data', (text) => (log += text))
  t.after(async () => {
    const ended = child.exitCode === null && once(child, 'exit')
    // Not SIGKILL, which would leave nginx's worker processes running.
    child.kill('SIGTERM')
    await ended
    rmSync(dir, {recursive: true})
  })
  await until(`${name} to serve`, () => {
    if (child.exitCode !== null) throw new Error(`${name} has exited; its log is:\n${log}`)
    return isUp()
  })
}

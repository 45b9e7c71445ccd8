import {execFileSync} from 'node:child_process'
import {mkdtempSync, rmSync} from 'node:fs'
import {tmpdir} from 'node:os'
import {join} from 'node:path'

import {Broker} from './broker.js'

// The certificates are self-signed.
process.env.NODE_TLS_REJECT_UNAUTHORIZED = '0'

/** Writes a key and a certificate for this machine into a directory that is removed after the test. */
export function writeCertificate(t) {
  const directory = mkdtempSync(join(tmpdir(), 'repl-tls-'))
  t.after(() => rmSync(directory, {recursive: true}))
  const [key, cert] = [join(directory, 'key.pem'), join(directory, 'cert.pem')]
  execFileSync('openssl', [
    'req', '-x509', '-newkey', 'ec', '-pkeyopt', 'ec_paramgen_curve:P-256', '-nodes', '-days', '2',
    '-subj', '/CN=localhost', '-addext', 'subjectAltName=DNS:localhost,IP:127.0.0.1', '-keyout', key, '-out', cert,
    // Deno takes no authority's certificate for a server's.
    '-addext', 'basicConstraints=critical,CA:FALSE',
  ], {stdio: 'ignore'})
  return {directory, key, cert}
}

/** Starts a node that serves its clients over TLS, and so speaks HTTP/2 to browsers. */
export async function startTlsNode(t, {key, cert}, ...args) {
  const node = await Broker.prepare(t, '--tls-cert', cert, '--tls-key', key, ...args)
  node.url = `https://127.0.0.1:${node.port}`
  await node.run()
  return node
}

import {createHmac, randomBytes} from 'node:crypto'
import {mkdtempSync, rmSync, writeFileSync} from 'node:fs'
import {tmpdir} from 'node:os'
import {join} from 'node:path'

import {startCluster} from '../../browser/support/broker.js'

export const HUB_PATH = '/.well-known/mercure'
export const SECRETS = {publish: randomBytes(32).toString('hex'), subscribe: randomBytes(32).toString('hex')}

const ISSUER = 'https://issuer.example'
const TOKEN_LIFE_SECONDS = 3_600

/**
 * @typedef {object} ProtocolVersion
 * @property {string} name
 * @property {string} cookie The name of the cookie with a subscriber's token.
 * @property {string} parameter The query parameter for a pattern.
 * @property {(collection: string) => string} itemsOf The pattern for the topics one level below this one.
 * @property {(hub: string, action: 'publish' | 'subscribe', pattern: string) => string} token
 */

/** @type {ProtocolVersion[]} */
export const PROTOCOL_VERSIONS = [
  {
    name: '0.x',
    cookie: 'mercureAuthorization',
    parameter: 'topic',
    itemsOf: (collection) => `${collection}/{id}`,
    token: (_hub, action, pattern) => sign(SECRETS[action], 'JWT', {mercure: {[action]: [pattern]}}),
  },
  {
    name: '1.x',
    cookie: '__Secure-mercure_access_token',
    parameter: 'match_urlpattern',
    itemsOf: (collection) => `${collection}/:id`,
    token(hub, action, pattern) {
      const topics = [{match: pattern, match_type: 'urlpattern'}]
      const detail = {type: 'https://mercure.rocks/authorization-detail', actions: [action], topics}
      return sign(SECRETS[action], 'at+jwt', {iss: ISSUER, aud: hub, authorization_details: [detail]})
    },
  },
]

/**
 * Starts a Mercure hub of three nodes, which admits no anonymous subscribers.
 *
 * @param {import('node:test').TestContext} t
 * @param {string} origin The origin of the pages that subscribe.
 */
export function startHub(t, origin) {
  // `--insecure` opens /cluster, where the tests find the leader. The hub still checks its tokens.
  return startCluster(t, ...keyFlags(t), '--insecure', '--mercure-issuer', ISSUER, '--cors-origin', origin)
}

/**
 * Writes the secrets to files, and returns the flags that make a node a hub with those keys.
 *
 * @param {import('node:test').TestContext} t
 */
export function keyFlags(t) {
  const dir = mkdtempSync(join(tmpdir(), 'repl-mercure-'))
  t.after(() => rmSync(dir, {recursive: true}))
  for (const [action, secret] of Object.entries(SECRETS)) writeFileSync(join(dir, action), secret, {mode: 0o600})
  return ['--mercure-publisher-key-file', join(dir, 'publish'), '--mercure-subscriber-key-file', join(dir, 'subscribe')]
}

export function sign(secret, typ, claims) {
  const exp = Math.floor(Date.now() / 1_000) + TOKEN_LIFE_SECONDS
  const encode = (part) => Buffer.from(JSON.stringify(part)).toString('base64url')
  const signed = `${encode({alg: 'HS256', typ})}.${encode({...claims, exp})}`
  return `${signed}.${createHmac('sha256', secret).update(signed).digest('base64url')}`
}

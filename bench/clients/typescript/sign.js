import {importPeer, replServer, serve, settings} from './worker.js'

const {algorithm, key, count} = settings

/**
 * @param {(subject: string) => Promise<string>} sign
 * @returns {import('./worker.js').Trial}
 */
const trialOf = (sign) => async (name) => {
  let token
  for (let n = 0; n < count; n++) token = await sign(`${name}-${n}`)
  return token
}

await serve({
  repl: async () => trialOf((subject) => replServer.signToken(key, {subject, subscribe: 'news', algorithm})),
  async library() {
    const {importPKCS8, SignJWT} = await importPeer('jose')
    const loaded = await (algorithm === 'HS256'
      ? crypto.subtle.importKey('raw', Buffer.from(key), {name: 'HMAC', hash: 'SHA-256'}, false, ['sign'])
      : importPKCS8(key, algorithm))

    return trialOf((sub) => {
      const iat = Math.floor(Date.now() / 1000)
      const claims = {sub, iat, exp: iat + 3600, jti: crypto.randomUUID(), repl: {subscribe: ['news']}}
      return new SignJWT(claims).setProtectedHeader({alg: algorithm, typ: 'JWT'}).sign(loaded)
    })
  },
})

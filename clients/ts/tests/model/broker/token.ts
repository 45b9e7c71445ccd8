export interface Claims {
  readonly sub: string
  readonly jti: string
  /** In seconds since 1970. */
  readonly exp: number
  readonly repl: Partial<Record<'subscribe' | 'publish' | 'presence', readonly string[]>>
}

/** The last token that was decoded. Most requests have the same one, and decoding is slow. */
let last: {readonly authorization: string; readonly claims: Claims} | undefined

/** Encodes a JWT. The model's broker checks no signatures. */
export function encodeToken(claims: Claims): string {
  return `eyJhbGciOiJIUzI1NiJ9.${Buffer.from(JSON.stringify(claims)).toString('base64url')}.unsigned`
}

export function decodeToken(authorization: string): Claims | undefined {
  if (authorization === last?.authorization) return last.claims

  const [, payload] = authorization.split('.')
  if (!payload) return undefined
  last = {authorization, claims: JSON.parse(Buffer.from(payload, 'base64url').toString()) as Claims}
  return last.claims
}

export interface Claims {
  readonly sub: string
  readonly jti: string
  /** In seconds since 1970. */
  readonly exp: number
  readonly repl: Partial<Record<'subscribe' | 'publish' | 'presence', readonly string[]>>
}

/** Encodes a JWT. The model's broker checks no signatures. */
export function encodeToken(claims: Claims): string {
  return `eyJhbGciOiJIUzI1NiJ9.${Buffer.from(JSON.stringify(claims)).toString('base64url')}.unsigned`
}

export function decodeToken(authorization: string): Claims | undefined {
  const [, payload] = authorization.split('.')
  return payload ? (JSON.parse(Buffer.from(payload, 'base64url').toString()) as Claims) : undefined
}

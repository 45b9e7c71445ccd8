import {toJson} from '../basics/json.js'
import {checkOptions} from '../basics/known-options.js'
import {randomKey} from '../basics/random.js'
import {binaryString, sign, type SigningAlgorithm} from './signing-key.js'
import {idText, type Id} from './topic-name.js'

/** One name or pattern, or several. Use `topicName` to build any name that contains an id. */
export type Patterns = string | readonly string[]

/** What a token allows. */
export interface Rights {
  /** Topics to publish to. */
  readonly publish?: Patterns | undefined
  /** Topics to read. */
  readonly subscribe?: Patterns | undefined
  /** Topics to create, change and delete. */
  readonly manage?: Patterns | undefined
  /** Users whose online status the token may read, whichever topics they are present in. */
  readonly presence?: Patterns | undefined
  /** Marks a backend, to which per-user limits don't apply. Never give such a token to a browser. */
  readonly service?: boolean | undefined
  /** Grants access to revocations, policies, metrics and the console, but not to any topic. */
  readonly admin?: boolean | undefined
  /** Together with `admin`, allows lifting (undoing) revocations. */
  readonly lift?: boolean | undefined
}

export interface TokenOptions extends Rights {
  /** The user's id, which becomes the `sub` claim. */
  readonly subject?: Id | undefined
  /** Data about this user that other users see in the member lists of topics: up to 1 KiB of JSON. */
  readonly data?: unknown
  /** How long the token is valid, in seconds. It must not exceed the nodes' `--token-life-max`. Default 3,600. */
  readonly expiresIn?: number | undefined
  /** The token's id (the `jti` claim), which lets you revoke this single token. Default: random. */
  readonly tokenId?: string | undefined
  /** The `aud` claim. Set it if the nodes run with `--token-audience`. */
  readonly audience?: string | undefined
  /** The `iss` claim. Set it if the nodes run with `--token-issuer`. */
  readonly issuer?: string | undefined
  /** The `kid` header, which tells the nodes which key of a JSON Web Key Set (JWKS) verifies the token. */
  readonly keyId?: string | undefined
  /** Default `HS256`. */
  readonly algorithm?: SigningAlgorithm | undefined
}

const OPTION_NAMES = [
  'subject',
  'data',
  'expiresIn',
  'tokenId',
  'audience',
  'issuer',
  'keyId',
  'algorithm',
  'publish',
  'subscribe',
  'manage',
  'presence',
  'service',
  'admin',
  'lift',
] as const

/**
 * Returns a signed token with the permissions in `options`, as `repl token create` does.
 *
 * @param key The nodes' token secret. If `algorithm` is not `HS256`, pass a private key in PEM format instead.
 * @throws {TypeError} The key is missing or unsuitable, or an option has the wrong type.
 */
export async function signToken(key: string | Uint8Array | undefined, options: TokenOptions = {}): Promise<string> {
  checkOptions('signToken', options, OPTION_NAMES)
  const {subject, data, expiresIn = 3_600, tokenId, audience, issuer, keyId, algorithm = 'HS256', ...rights} = options
  if (!key) throw new TypeError('signToken has no key: is its variable set?')
  if (!Number.isFinite(expiresIn)) throw new TypeError('`expiresIn` must be a number of seconds')

  const now = Math.floor(Date.now() / 1_000)
  const header = {alg: algorithm, typ: 'JWT', kid: keyId}
  const claims = {
    sub: subject === undefined ? undefined : idText(subject),
    iat: now,
    exp: now + expiresIn,
    jti: tokenId ?? randomKey(),
    aud: audience,
    iss: issuer,
    repl: {...rightsClaim(rights), data},
  }

  const text = [header, claims].map((part) => base64Url(toJson(part))).join('.')
  return `${text}.${base64Url(await sign(text, key, algorithm))}`
}

/** Builds the claim from the granted permissions only, which keeps the token short. */
function rightsClaim({publish, subscribe, manage, presence, service, admin, lift}: Rights): object {
  const patterns: unknown[] = [publish, subscribe, manage, presence].flatMap((right) => right || [])
  if (patterns.some((pattern) => typeof pattern !== 'string')) throw new TypeError('each pattern must be a string')

  const granted = Object.entries({publish, subscribe, manage, presence, service, admin, lift}).filter(
    ([, right]) => right,
  )
  return Object.fromEntries(granted.map(([name, right]) => [name, typeof right === 'string' ? [right] : right]))
}

function base64Url(data: string | Uint8Array): string {
  return btoa(binaryString(data)).replaceAll('+', '-').replaceAll('/', '_').replaceAll('=', '')
}

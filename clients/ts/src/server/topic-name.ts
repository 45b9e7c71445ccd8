/** The id of a user, or of anything else in an application. */
export type Id = string | number | bigint

/** What {@link topicName} returns for one level: its literal type, or `string` if it may need escaping. */
export type Level<Text extends Id> = Text extends `${string}${'%' | ':' | '*' | '{' | '$' | '.'}${string}`
  ? string
  : `${Text}`

/** The type of a topic name that consists of these levels, joined with `:`. */
export type Joined<Levels extends readonly Id[]> = Levels extends readonly [
  infer First extends Id,
  ...infer Rest extends readonly Id[],
]
  ? Rest extends readonly []
    ? Level<First>
    : `${Level<First>}:${Joined<Rest>}`
  : string

/** The broker's limit for the length of a topic name. */
const NAME_BYTES_MAX = 255

/** The characters to escape: `%` itself, the separator, the wildcard, the start of `{sub}`, and control characters. */
const SPECIAL = /[%:*{\p{Cc}]/gu

/** The first character of a name that the broker reserves. */
const RESERVED = /^(?=\$|repl\.|\.\.?$)./

/**
 * Builds a topic name from its levels, the parts between colons: `topicName('user', 'a:*')` is `user:a%3A%2A`. Special
 * characters are escaped, so you can pass any id as a level. Each id stays a single level, different ids give different
 * names, and an id never acts as a wildcard in a token's permissions.
 *
 * @throws {TypeError} A level is not a valid id: it must be a non-empty string, a safe integer or a `bigint`.
 * @throws {RangeError} The name has more than 255 bytes.
 */
export function topicName<const Levels extends readonly [Id, ...Id[]]>(...levels: Levels): Joined<Levels> {
  const escaped = levels.map((level) => idText(level).replace(SPECIAL, percentEncoded))
  const name = escaped.join(':').replace(RESERVED, percentEncoded)

  const bytes = new TextEncoder().encode(name).length
  if (bytes > NAME_BYTES_MAX) {
    throw new RangeError(`the topic's name has ${bytes} bytes, but may have ${NAME_BYTES_MAX}`)
  }
  return name as Joined<Levels>
}

/**
 * Converts an id to text. Throws for values whose text many users would share, such as `undefined`, an object, or a
 * string with an unpaired surrogate.
 */
export function idText(id: Id): string {
  const isText = typeof id === 'string' && /^\P{Cs}+$/u.test(id)
  if (isText || typeof id === 'bigint' || Number.isSafeInteger(id)) return `${id}`

  const found = typeof id === 'string' ? JSON.stringify(id) : String(id)
  throw new TypeError(`an id must be a whole number or a text that isn't empty, not ${found}`)
}

function percentEncoded(character: string): string {
  const bytes = [...new TextEncoder().encode(character)]
  return bytes.map((byte) => `%${byte.toString(16).toUpperCase().padStart(2, '0')}`).join('')
}

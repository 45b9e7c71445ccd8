/** Makes a list of names fail to compile unless it has every member of `Options`. */
type Complete<Options, Name> = [keyof Options] extends [Name]
  ? unknown
  : {readonly missing: Exclude<keyof Options, Name>}

/**
 * Checks the options that an application has passed to the function `owner`.
 *
 * @throws {TypeError} `options` is not an object, or has a member that isn't in `names`.
 */
export function checkOptions<Options extends object, const Name extends string>(
  owner: string,
  options: Options | undefined,
  names: readonly Name[] & Complete<Options, Name>,
): void {
  if (typeof (options ?? {}) !== 'object') throw new TypeError(`the options of ${owner} must be an object`)

  const unknown = Object.keys(options ?? {}).find((name) => !names.includes(name as Name))
  if (unknown === undefined) return

  const [closest] = [...names].sort((one, other) => distance(unknown, one) - distance(unknown, other))
  throw new TypeError(`${owner} has no option \`${unknown}\`: did you mean \`${closest}\`?`)
}

/**
 * How many letters only one of two names has. A name is closer than that if one begins with the other, or both have the
 * same last word, as `key` and `idempotencyKey` do.
 */
function distance(unknown: string, name: string): number {
  const lastWord = unknown.replace(/.*(?=[A-Z])/, '').toLowerCase()
  const isRelated = name.startsWith(unknown) || unknown.startsWith(name) || name.toLowerCase().endsWith(lastWord)
  const letters = unknown.length + name.length - 2 * commonLength(unknown.toLowerCase(), name.toLowerCase())
  return isRelated ? letters / 10 : letters
}

/** The length of the longest common subsequence. */
function commonLength(one: string, other: string): number {
  let lengths = [0]
  for (const letter of one) {
    const next = [0]
    for (let at = 0; at < other.length; at++) {
      const withMatch = letter === other[at] ? (lengths[at] ?? 0) + 1 : 0
      next.push(Math.max(withMatch, lengths[at + 1] ?? 0, next[at] ?? 0))
    }
    lengths = next
  }
  return lengths.at(-1) ?? 0
}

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

  const [closest] = [...names].sort((one, other) => similarity(unknown, other) - similarity(unknown, one))
  throw new TypeError(`${owner} has no option \`${unknown}\`: did you mean \`${closest}\`?`)
}

/** Scores the letters that two names share in order. The same last word, as in `idempotencyKey` and `key`, counts most. */
function similarity(unknown: string, name: string): number {
  const letters = name.toLowerCase()
  const lastWord = unknown.replace(/.*(?=[A-Z])/, '').toLowerCase()
  const share = commonLength(unknown.toLowerCase(), letters) / (unknown.length + name.length)
  return letters.endsWith(lastWord) ? share + 1 : share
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

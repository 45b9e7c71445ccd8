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

  throw new TypeError(`${owner} has no option \`${unknown}\`. Its options are: ${names.join(', ')}`)
}

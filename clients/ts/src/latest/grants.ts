import {claimsOf, userOf} from '../requests/token.js'
import {namesOf, type Selection} from '../streams/selection.js'

/**
 * Whether two tokens are known to allow reading the same topics of a selection. That takes the same `sub`, and a `repl`
 * claim in both: without it, the node derives the grants from other claims, or asks the application.
 */
export function haveSameGrants(one: string | undefined, other: string | undefined, selection: Selection): boolean {
  const user = userOf(one)
  if (!user || user !== userOf(other)) return false

  const grants = grantsFor(one, selection)
  const otherGrants = grantsFor(other, selection)
  if (!grants || !otherGrants) return false
  return grants.size === otherGrants.size && [...grants].every((grant) => otherGrants.has(grant))
}

/** The `subscribe` patterns of a token that overlap a selection, or `undefined` if it has no valid `repl` claim. */
function grantsFor(token: string | undefined, selection: Selection): Set<string> | undefined {
  const {repl} = claimsOf(token)
  // A provider may encode the claim as a string.
  if (!repl || typeof repl !== 'object') return undefined

  const grants = [repl.subscribe ?? []].flat()
  if (!grants.every((grant) => typeof grant === 'string')) return undefined

  const names = namesOf(selection)
  return new Set(grants.filter((grant) => names.some((name) => overlaps(grant, name))))
}

/**
 * Whether a topic may match both a grant and a selected topic or pattern. `{sub}` counts as a wildcard, since the node
 * may take the user from another claim.
 */
function overlaps(grant: string, name: string): boolean {
  const granted = grant.split(':')
  const selected = name.split(':')

  for (const [index, level] of granted.entries()) {
    const wanted = selected[index]
    if (wanted === undefined) return false
    if (level === '**' || wanted === '**') return true

    const isWildcard = level === '*' || wanted === '*' || level.includes('{sub}')
    if (!isWildcard && level !== wanted) return false
  }
  return granted.length === selected.length
}

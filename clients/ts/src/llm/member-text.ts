/** Matches the strings and the punctuation of JSON. */
const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[[\]{},:]/g

/** Returns the source text of a member of a valid JSON object, or `undefined` if it has no such member. */
export function memberText(json: string, name: string): string | undefined {
  let depth = 0
  let previous = ''
  let start: number | undefined

  for (const {0: token, index} of json.matchAll(TOKEN)) {
    const endsMember = depth === 1 && (token === ',' || token === '}')
    if (endsMember && start !== undefined) return json.slice(start, index).trim()

    if (token === '{' || token === '[') depth++
    else if (token === '}' || token === ']') depth--
    else if (token === ':' && depth === 1 && previous === `"${name}"`) start = index + 1
    previous = token
  }
  return undefined
}

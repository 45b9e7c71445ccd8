// Works on JSON as text, since parsing and serialising it would round large numbers.

/** A setting that may be too large for a number, such as 2^64 - 1 for "no limit". */
const LARGE_SETTING = /("(?:max[A-Z]\w+|\w+AfterSeconds)":)"?(\d{16,})"?/g

/** Parses a node's response. A large setting becomes a string of digits. @param {string} json */
export function parseResponse(json) {
  return JSON.parse(json.replace(LARGE_SETTING, '$1"$2"'))
}

/** The reverse of `parseResponse`. @param {object} settings @returns {string} */
export function stringifySettings(settings) {
  return JSON.stringify(settings).replace(LARGE_SETTING, '$1$2')
}

/** The text of an object's field. @param {string} object @param {string} name @returns {string | undefined} */
export function jsonField(object, name) {
  return new Map(jsonFields(object)).get(name)
}

/** The names and texts of an object's fields, in order and with duplicates. @returns {[string, string][]} */
export function jsonFields(object) {
  return jsonItems(object).map((item) => {
    const [[name]] = tokenize(item)
    return [JSON.parse(name), item.slice(item.indexOf(':', name.length) + 1).trim()]
  })
}

/** The texts of an array's elements, or of an object's fields with their names. @param {string} json @returns {string[]} */
export function jsonItems(json) {
  const items = []
  let depth = 0
  let start = 1
  for (const {0: token, index} of tokenize(json)) {
    if (token === '{' || token === '[') depth++
    else if (token === '}' || token === ']') depth--
    if (depth === 0 || (depth === 1 && token === ',')) {
      items.push(json.slice(start, index).trim())
      start = index + 1
    }
  }
  return items.filter(Boolean)
}

/** Replaces escapes with their characters. @param {string} json @returns {string} */
export function unescapeJson(json) {
  return json.replace(/\\(u.{4}|.)/g, (escape) => JSON.parse(`"${escape}"`))
}

/** Indents JSON: one field or element per line. */
export function prettyPrint(json) {
  let text = ''
  let depth = 0
  let opened = false
  const line = () => `\n${'  '.repeat(depth)}`
  for (const [token] of tokenize(json)) {
    const closes = token === '}' || token === ']'
    if (closes) depth--
    if (opened !== closes && (opened || closes)) text += line()
    text += token
    opened = token === '{' || token === '['
    if (opened) depth++
    else if (token === ',') text += line()
    else if (token === ':') text += ' '
  }
  return text
}

/** Strings, punctuation, and literals such as numbers. A string that a preview has cut off is one token too. */
export function tokenize(json) {
  return json.matchAll(/"(?:[^"\\]|\\.)*"?|[{}[\],:]|[^\s{}[\],:"]+/g)
}

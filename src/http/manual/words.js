// Turns English text into the terms that the search compares.

const STOP_WORDS = new Set(
  `a an and are as at be by can could do does for from get getting has have how i if in into is it its me my of on or our over s
  should so that the their there this to use using via want was we what when where which why will with would you your`.split(/\s+/),
)

/** Their stems would be other words. */
const UNSTEMMED = new Set(['cors', 'https', 'news', 'note'])

/** Words that people use for one thing. */
const SYNONYMS = [
  'topic channel room',
  'message event payload',
  'publish send broadcast emit push',
  'subscribe listen consume',
  'subscriber listener consumer',
  'publisher producer',
  'token jwt',
  'access auth authentication authorization permission acl login',
  'revoke revocation ban kick logout',
  'tls ssl https',
  'certificate cert',
  'encrypt tls',
  'delete remove purge',
  'setting configure config option',
  'environment env',
  'install deploy setup',
  'kubernetes k8s',
  'typescript javascript js',
  'go golang',
  'c# csharp dotnet',
  'client sdk library',
  'node server instance',
  'majority quorum',
  'behind lag',
  'several multiple many',
  'maximum max limit',
  'large big',
  'batch bulk',
  'one single specific',
  'fast performance benchmark throughput speed',
  'durable persistent',
  'duplicate deduplicate twice',
  'compare comparison vs versus alternative',
  'move migrate',
  'disconnect drop',
  'database postgres mysql sql',
  'postgres postgresql',
  'receive arrive deliver',
  'llm ai openai chatgpt',
  'console ui gui',
  'command cli',
  'openapi swagger',
].map(terms)

/**
 * Splits a text at the edges of its words: the odd parts are words, the even ones what is between them.
 *
 * @param {string} text
 */
export function split(text) {
  return text.split(/(\b[Cc]#|[\p{L}\p{N}]+)/u)
}

/**
 * The words of a text, in lower case. All negations are one word.
 *
 * @param {string} text
 */
export function words(text) {
  const plain = text.toLowerCase().replace(/\b(\w+n['’]t|cannot|no)\b/g, 'not')
  return split(plain).filter((_, n) => n % 2)
}

/** @param {string} word */
export function isContentWord(word) {
  return !STOP_WORDS.has(word)
}

/**
 * The stems of all words except stop words.
 *
 * @param {string} text
 */
export function terms(text) {
  return words(text).filter(isContentWord).map(stem)
}

/**
 * Strips endings, so that "reconnects", "reconnecting" and "reconnection" are equal. A stem need not be a word.
 *
 * @param {string} word In lower case.
 */
export function stem(word) {
  if (UNSTEMMED.has(word)) return word
  return word
    .replace(/(?<=..)ie[sd]$/, 'y')
    .replace(/(?<=..[^su])s$/, '')
    .replace(/(?<=[aeiouy].*)(?<=...)(ing|(?<!e)ed)$/, '')
    .replace(/scription$/, 'scrib')
    .replace(/ification$/, 'ify')
    .replace(/ability$/, 'able')
    .replace(/(?<=.{5})(ation|ate?|ment|enc[ey]|ent|(?<=[st])ion|ly|y)$/, '')
    .replace(/(?<=...)e$/, '')
    .replace(/(?<=..)([a-z])\1$/, '$1')
    .replace(/is$/, 'iz')
}

/** @param {string} term */
export function synonyms(term) {
  return SYNONYMS.filter((group) => group.includes(term)).flat()
}

/**
 * Whether two words differ by one wrong, missing or added letter, or by two swapped ones.
 *
 * @param {string} a
 * @param {string} b
 */
export function isTypo(a, b) {
  let at = 0
  while (at < a.length && a[at] === b[at]) at++
  const sameAfter = (inA, inB) => a.slice(at + inA) === b.slice(at + inB)
  return sameAfter(1, 1) || sameAfter(0, 1) || sameAfter(1, 0) || (a[at] === b[at + 1] && a[at + 1] === b[at] && sameAfter(2, 2))
}

// Ranks the manual's sections for a query: BM25 for each field, and a bonus for words that stand together.

import {hasMeaning, isTypo, stem, synonyms, terms, words} from './words.js'

/**
 * @typedef {{url: string, chapter: string, page: string, heading: string, text: string, code: string}} Section
 * @typedef {Map<string, number>} Readings The terms that a word of a query may stand for, each with its weight.
 */

/** What a match counts in each field. `defined` is the first column of tables. */
const FIELDS = {heading: 1.5, page: 0.8, text: 1, defined: 0.6, code: 0.2}
/** BM25: how soon repeating a term stops counting, and how much the length of a field counts against it. */
const [K1, B] = [1.2, 0.5]
/** What a term counts that is not the word itself. */
const [SYNONYM, COMPLETION, CORRECTION] = [0.7, 0.6, 0.6]
/** Added for two words of the query that follow each other in a field. */
const PHRASE = 0.4
/** These chapters mention everything, but the guides explain it. */
const CHAPTERS = {Reference: 0.7, Evaluate: 0.8}
/** A shorter word is one typo away from too many others. */
const CORRECTED_LENGTH_MIN = 5
const QUERY_WORDS_MAX = 24

export class Index {
  #entries
  /** For each term, the number of sections that have it. */
  #frequencies = new Map()
  /** For each field, its average number of terms. */
  #lengths = {}
  #vocabulary

  /** @param {Section[]} sections */
  constructor(sections) {
    const names = Object.keys(FIELDS)
    this.#vocabulary = [...new Set(sections.flatMap((section) => words(Object.values(section).join(' '))))]
    this.#entries = sections.map((section) => {
      const texts = {...section, defined: section.text.match(/^.*?(?= · )/gm)?.join(' ') ?? ''}
      const fields = Object.fromEntries(names.map((name) => [name, terms(texts[name])]))
      for (const term of new Set(Object.values(fields).flat())) this.#frequencies.set(term, (this.#frequencies.get(term) ?? 0) + 1)
      return {section, fields}
    })
    for (const name of names) {
      const lengths = this.#entries.map(({fields}) => fields[name].length).filter(Boolean)
      this.#lengths[name] = sum(lengths) / lengths.length
    }
  }

  /**
   * @param {string} query
   * @returns {{sections: Section[], terms: Set<string>}} What matches, the best first, and the terms that were sought.
   */
  search(query) {
    // Settings are listed as flags, not as environment variables.
    const name = query.trim().replace(/^REPL_(\w+)$/, (_, rest) => `--${rest.replaceAll('_', '-')}`).toLowerCase()
    const asked = words(name).filter(hasMeaning).slice(0, QUERY_WORDS_MAX).map((word) => this.#readings(word))
    const scored = this.#entries.map(({section, fields}) => {
      // Who types the exact name of a setting, problem or command wants its entry.
      const isNamed = section.heading === name && /[- ]/.test(name)
      return {section, score: this.#score(fields, asked) * (isNamed ? 2 : (CHAPTERS[section.chapter] ?? 1))}
    })
    return {
      sections: scored.filter(({score}) => score > 0).sort((a, b) => b.score - a.score).map(({section}) => section),
      terms: new Set(asked.flatMap((readings) => [...readings.keys()])),
    }
  }

  /**
   * @param {string} word
   * @returns {Readings}
   */
  #readings(word) {
    const term = stem(word)
    const weighed = (found, weight) => {
      const known = found.filter((other) => this.#frequencies.has(other))
      // A rare substitute must not outweigh the word itself.
      return known.map((other) => [other, weight * Math.min(this.#rarity(other), this.#rarity(term))])
    }
    const readings = new Map([...weighed(synonyms(term), SYNONYM), ...weighed([term], 1)])
    if (readings.size > 0) return readings
    const completed = this.#vocabulary.filter((known) => known.startsWith(word))
    if (completed.length > 0 || word.length < CORRECTED_LENGTH_MIN) return new Map(weighed(completed.map(stem), COMPLETION))
    return new Map(weighed(this.#vocabulary.filter((known) => isTypo(word, known)).map(stem), CORRECTION))
  }

  /**
   * The inverse document frequency.
   *
   * @param {string} term
   */
  #rarity(term) {
    return Math.log((this.#entries.length + 1) / ((this.#frequencies.get(term) ?? 0) + 0.5))
  }

  /**
   * @param {Record<string, string[]>} fields
   * @param {Readings[]} asked
   */
  #score(fields, asked) {
    const byField = Object.entries(fields).map(([name, field]) => asked.map((_, n) => this.#match(name, field, asked, n)))
    const byWord = asked.map((_, n) => sum(byField.map((scores) => scores[n])))
    // All words beat a few of them, the more so within one field.
    const share = (scores) => scores.filter(Boolean).length / asked.length
    return share(byWord) * sum(byField.map((scores) => sum(scores) * Math.sqrt(share(scores))))
  }

  /**
   * What the `n`th word of a query scores in a field.
   *
   * @param {string} name
   * @param {string[]} field
   * @param {Readings[]} asked
   * @param {number} n
   */
  #match(name, field, asked, n) {
    let [count, weight, phrase] = [0, 0, 0]
    field.forEach((term, at) => {
      if (!asked[n].has(term)) return
      count++
      weight = Math.max(weight, asked[n].get(term))
      if (asked[n - 1]?.has(field[at - 1]) || asked[n + 1]?.has(field[at + 1])) phrase = PHRASE
    })
    const saturation = K1 * (1 - B + (B * field.length) / this.#lengths[name])
    return count && FIELDS[name] * weight * ((count * (K1 + 1)) / (count + saturation) + phrase)
  }
}

/** @param {number[]} numbers */
function sum(numbers) {
  return numbers.reduce((a, b) => a + b, 0)
}

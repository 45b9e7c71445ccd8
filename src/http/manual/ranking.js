// Ranks the manual's sections for a query: BM25 for each field, and a bonus for adjacent words.

import {isContentWord, isTypo, stem, synonyms, terms, words} from './words.js'

/**
 * @typedef {{url: string, chapter: string, page: string, heading: string, text: string, code: string}} Section
 * @typedef {Map<string, number>} Expansions The terms that a word of a query may stand for, each with its weight.
 */

/** The weight of a match in each field. `defined` is the first column of tables. */
const FIELDS = {heading: 1.5, page: 0.8, text: 1, defined: 0.6, code: 0.2}
/** BM25: how soon repeating a term stops counting, and how much the length of a field counts against it. */
const [K1, B] = [1.2, 0.5]
/** Weights of the terms that a query word is expanded to. */
const [SYNONYM, COMPLETION, CORRECTION] = [0.7, 0.6, 0.6]
/** Added for two words of the query that follow each other in a field. */
const PHRASE = 0.4
/** These chapters mention everything, but the guides explain it. */
const CHAPTERS = {'Look up': 0.7, Evaluate: 0.8}
/** The sections of this chapter are for one language or framework each, and weigh less unless the query names it. */
const [STACK_CHAPTER, UNNAMED_STACK] = ['Your stack', 0.75]
/** A term in at most this share of all sections is specific, as "PHP" is and "publish" is not. */
const SPECIFIC_SHARE_MAX = 0.1
/** Multiplies the score of a section whose page title and heading both match, and together have all words of the query. */
const TITLE_AND_HEADING = 2
/** The "http" of an example's address says nothing about its subject. */
const URL_SCHEME = /\bhttps?:\/\//g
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
      const fields = Object.fromEntries(names.map((name) => [name, terms(texts[name].replace(URL_SCHEME, ''))]))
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
   * @returns {{sections: Section[], terms: Set<string>, missing: string[]}} The matches, best first, the terms searched
   *   for, and the words of the query that no section has. Those are left out, or replaced by similar ones.
   */
  search(query) {
    // Settings are listed as flags, not as environment variables.
    const name = query.trim().replace(/^REPL_(\w+)$/, (_, rest) => `--${rest.replaceAll('_', '-')}`).toLowerCase()
    const typed = words(name).filter(isContentWord).slice(0, QUERY_WORDS_MAX)
    const queryWords = typed.map((word) => this.#expansions(word))
    const scored = this.#entries.map(({section, fields}) => {
      // Boost the entry of a setting, error code or command if the query is its exact name.
      const isNamed = section.heading === name && /[- ]/.test(name)
      return {section, score: this.#score(fields, queryWords) * (isNamed ? 2 : this.#placeWeight(section.chapter, fields, queryWords))}
    })
    return {
      sections: scored.filter(({score}) => score > 0).sort((a, b) => b.score - a.score).map(({section}) => section),
      terms: new Set(queryWords.flatMap((expansions) => [...expansions.keys()])),
      missing: [...new Set(typed)].filter((word) => !this.#has(word)),
    }
  }

  /**
   * Whether a section has a form of this word, or a word that begins with it: the reader may still be typing.
   *
   * @param {string} word
   */
  #has(word) {
    return this.#frequencies.has(stem(word)) || this.#vocabulary.some((known) => known.startsWith(word))
  }

  /**
   * @param {string} word
   * @returns {Expansions}
   */
  #expansions(word) {
    const term = stem(word)
    const weighted = (found, weight) => {
      const known = found.filter((other) => this.#frequencies.has(other))
      // A rare substitute must not outweigh the word itself.
      return known.map((other) => [other, weight * Math.min(this.#idf(other), this.#idf(term))])
    }
    const expansions = new Map([...weighted(synonyms(term), SYNONYM), ...weighted([term], 1)])
    if (expansions.size > 0) return expansions
    const completed = this.#vocabulary.filter((known) => known.startsWith(word))
    if (completed.length > 0 || word.length < CORRECTED_LENGTH_MIN) return new Map(weighted(completed.map(stem), COMPLETION))
    return new Map(weighted(this.#vocabulary.filter((known) => isTypo(word, known)).map(stem), CORRECTION))
  }

  /**
   * The inverse document frequency.
   *
   * @param {string} term
   */
  #idf(term) {
    return Math.log((this.#entries.length + 1) / ((this.#frequencies.get(term) ?? 0) + 0.5))
  }

  /**
   * The weight of a section for its place in the manual: its chapter, page title and heading.
   *
   * @param {string} chapter
   * @param {Record<string, string[]>} fields
   * @param {Expansions[]} queryWords
   */
  #placeWeight(chapter, {page, heading}, queryWords) {
    const isQueried = (term) => queryWords.some((word) => word.has(term))
    const isSpecific = (term) => this.#frequencies.get(term) <= SPECIFIC_SHARE_MAX * this.#entries.length
    const namesPage = page.some(isQueried)
    if (chapter === STACK_CHAPTER && !namesPage && !heading.filter(isSpecific).some(isQueried)) return UNNAMED_STACK

    // "python publish" names a page, and a heading on it.
    const isIn = (field, word) => field.some((term) => word.has(term))
    const otherWords = queryWords.filter((word) => !isIn(page, word))
    const namesHeading = otherWords.length > 0 && otherWords.every((word) => isIn(heading, word))
    return (CHAPTERS[chapter] ?? 1) * (namesPage && namesHeading ? TITLE_AND_HEADING : 1)
  }

  /**
   * @param {Record<string, string[]>} fields
   * @param {Expansions[]} queryWords
   */
  #score(fields, queryWords) {
    const byField = Object.entries(fields).map(([name, field]) => queryWords.map((_, n) => this.#match(name, field, queryWords, n)))
    const byWord = queryWords.map((_, n) => sum(byField.map((scores) => scores[n])))
    // Matching all words beats matching a few, especially within one field.
    const share = (scores) => scores.filter(Boolean).length / queryWords.length
    return share(byWord) * sum(byField.map((scores) => sum(scores) * Math.sqrt(share(scores))))
  }

  /**
   * The score of the `n`th query word in a field.
   *
   * @param {string} name
   * @param {string[]} field
   * @param {Expansions[]} queryWords
   * @param {number} n
   */
  #match(name, field, queryWords, n) {
    let [count, weight, phrase] = [0, 0, 0]
    field.forEach((term, at) => {
      if (!queryWords[n].has(term)) return
      count++
      weight = Math.max(weight, queryWords[n].get(term))
      if (queryWords[n - 1]?.has(field[at - 1]) || queryWords[n + 1]?.has(field[at + 1])) phrase = PHRASE
    })
    const saturation = K1 * (1 - B + (B * field.length) / this.#lengths[name])
    return count && FIELDS[name] * weight * ((count * (K1 + 1)) / (count + saturation) + phrase)
  }
}

/** @param {number[]} numbers */
function sum(numbers) {
  return numbers.reduce((a, b) => a + b, 0)
}

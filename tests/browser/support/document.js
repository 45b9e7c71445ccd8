import assert from 'node:assert/strict'
import {readFileSync} from 'node:fs'

const ROOT = new URL('../../../', import.meta.url)

/** A page of the documentation, whose code blocks are run by tests. */
export class Document {
  static #opened = new Map()
  #blocks

  /**
   * Opens a page. Each page is opened once.
   *
   * @param {string} path From the root of the repository.
   */
  static of(path) {
    if (!Document.#opened.has(path)) Document.#opened.set(path, new Document(path))
    return Document.#opened.get(path)
  }

  constructor(path) {
    this.path = path
    this.#blocks = blocksOf(readFileSync(new URL(path, ROOT), 'utf8'))
  }

  /**
   * Returns all code blocks of a language in a section under the given names, and marks them as used.
   *
   * @param {string} section The heading; empty for the text above the first one.
   */
  codeBlocks(section, language, ...names) {
    const blocks = this.#blocks.filter((block) => block.section === section && block.language === language)
    assert.equal(blocks.length, names.length, `${this.path}: expected ${language} blocks ${names} in “${section}”`)
    for (const block of blocks) block.isUsed = true
    return Object.fromEntries(blocks.map(({text}, n) => [names[n], text]))
  }

  /** The blocks that no test has used. Blocks of language `text` are for people only. */
  unusedBlocks() {
    return this.#blocks.filter(({isUsed, language}) => !isUsed && language !== 'text')
  }
}

function blocksOf(page) {
  const blocks = []
  let section = ''
  let block
  for (const [n, line] of page.split('\n').entries()) {
    const [, fence] = /^\s*```(.*)$/.exec(line) ?? []
    if (block && fence === '') block = undefined
    else if (block) block.text += `${line}\n`
    else if (fence !== undefined) blocks.push((block = {section, language: fence, line: n + 1, text: ''}))
    else if (line.startsWith('## ')) section = line.slice(3)
  }
  return blocks
}

/** Replaces words in a text, such as ports. A number is not replaced within another, such as 8000 in the free port 18000. */
export function substitute(text, replacements) {
  const from = new RegExp(Object.keys(replacements).map((word) => word.replace(/^\d+$/, '\\b$&\\b')).join('|'), 'g')
  return text.replace(from, (word) => replacements[word])
}

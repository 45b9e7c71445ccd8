// Shortens the names of internal members in the compiled files of a folder. A page's minifier can't do that, since it
// doesn't know which members are internal. Each line stays in its place, with the original names for whoever debugs it.
import {globSync, readFileSync, writeFileSync} from 'node:fs'

import ts from 'typescript'

import {INTERNAL_NAMES} from './internal-names.js'

const LETTERS = 'abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ'

/** `a` to `Z`, then `ae` to `Ze`, and so on. That spells no real member, such as `id`, and compresses better than digits. */
const SHORT_NAMES = new Map(
  INTERNAL_NAMES.map((name, n) => [name, LETTERS[n % LETTERS.length] + 'e'.repeat(Math.floor(n / LETTERS.length))]),
)

for (const path of globSync(`${process.argv[2]}/**/*.js`)) {
  writeFileSync(path, shorten(ts.createSourceFile(path, readFileSync(path, 'utf8'), ts.ScriptTarget.Latest, true)))
}

/** @param {ts.SourceFile} file */
function shorten(file) {
  let text = ''
  let copiedUpTo = 0

  /** @param {ts.Node} node */
  const visit = (node) => {
    const replacement = ts.isIdentifier(node) && replacementOf(node)
    if (replacement) {
      text += file.text.slice(copiedUpTo, node.getStart()) + replacement
      copiedUpTo = node.end
    }
    ts.forEachChild(node, visit)
  }

  visit(file)
  return text + file.text.slice(copiedUpTo)
}

/** @param {ts.Identifier} name */
function replacementOf(name) {
  const short = SHORT_NAMES.get(name.text)
  if (!short) return undefined
  if (isShorthand(name)) return `${short}: ${name.text}`
  return isMember(name) ? `${short}/*${name.text}*/` : undefined
}

/**
 * Whether a name stands for both a member and a variable, as in `{tokens}`.
 *
 * @param {ts.Identifier} name
 */
function isShorthand(name) {
  const {parent} = name
  if (ts.isShorthandPropertyAssignment(parent)) return parent.name === name
  if (!ts.isBindingElement(parent) || !ts.isObjectBindingPattern(parent.parent)) return false
  return parent.name === name && !parent.propertyName && !parent.dotDotDotToken
}

/** @param {ts.Identifier} name */
function isMember(name) {
  const {parent} = name
  if (ts.isBindingElement(parent)) return parent.propertyName === name
  const hasMember =
    ts.isPropertyAccessExpression(parent) || ts.isObjectLiteralElement(parent) || ts.isClassElement(parent)
  return hasMember && parent.name === name
}

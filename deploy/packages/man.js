// Writes a man page for each command, from its `--help`: node man.js PROGRAM FOLDER
import {execFileSync} from 'node:child_process'
import {writeFileSync} from 'node:fs'
import {join} from 'node:path'

const [program, folder] = process.argv.slice(2)

/** @type {(...words: string[]) => string} */
const run = (...words) => execFileSync(program, words, {env: {}, encoding: 'utf8'}).trim()

const VERSION = run('--version')
const DATE = new Date(1000 * Number(process.env.SOURCE_DATE_EPOCH)).toISOString().slice(0, 10)

/** The first line of a list entry: an option, an argument, or a word in a column of its own. */
const ENTRY = /^(?: {2}| {6})([-<[]\S+(?: \S+)*|\S+(?= {2}))(.*)/

writePages(['repl'])

/**
 * Writes the pages of a command and its subcommands.
 *
 * @param {string[]} command
 */
function writePages(command) {
  const [summary, ...blocks] = run(...command.slice(1), '--help').split(/\n\n+/)
  const names = blocks.find((block) => block.startsWith('Commands:'))?.match(/(?<=^ {2})\S+/gm) ?? []
  const children = names.filter((name) => name !== 'help').map((name) => [...command, name])
  const related = [command.slice(0, -1), ...children].filter((words) => words.length > 0)
  const name = command.join('-')
  const lines = [
    `.TH ${name.toUpperCase()} 1 ${DATE} "${VERSION}"`,
    '.nh\n.ad l',
    `.SH NAME\n${name} \\- ${escaped(summary)}`,
    ...blocks.flatMap(section),
    '.SH SEE ALSO',
    related.map((words) => `.BR ${escaped(words.join('-'))} (1)`).join(',\n'),
  ]
  writeFileSync(join(folder, `${name}.1`), `${lines.filter(Boolean).join('\n')}\n`)
  children.forEach(writePages)
}

/** @param {string} block Lines between two empty ones. */
function section(block) {
  if (block.startsWith('Usage: ')) return ['.SH SYNOPSIS', ...verbatim(block.replace(/^.{7}/gm, ''))]
  if (block.startsWith(' ')) return ['.PP', ...verbatim(block)]
  const [, heading, body] = /^(.+):\n( [^]*)/.exec(block) ?? []
  if (!heading) return ['.PP', escaped(block)]
  const title = `.SH ${escaped(heading.toUpperCase())}`
  if (heading.startsWith('Example')) return [title, ...verbatim(body.replace(/^ {2}/gm, ''))]
  return [title, ...body.split('\n').flatMap(entry)]
}

/** @param {string} line */
function entry(line) {
  const [, term, text = line] = ENTRY.exec(line) ?? []
  return [term ? `.TP\n\\fB${escaped(term)}\\fR` : '', escaped(text.trim())]
}

/** @param {string} text */
function verbatim(text) {
  return ['.nf', escaped(text), '.fi']
}

/**
 * Keeps roff from reading text as directives, and from prettifying what people copy into a shell.
 *
 * @param {string} text
 */
function escaped(text) {
  const escapes = {'\\': '\\e', '-': '\\-', "'": '\\(aq', '`': '\\(ga', '~': '\\(ti', '^': '\\(ha', '…': '...'}
  return text.replace(/[\\\-'`~^…]/g, (character) => escapes[character]).replace(/^\./gm, '\\&.')
}

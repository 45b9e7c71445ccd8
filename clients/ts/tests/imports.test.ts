// The imports between the folders and files of src, including those of types. ARCHITECTURE.md describes the folders.
import {globSync, readFileSync} from 'node:fs'
import {dirname, join} from 'node:path'

import ts from 'typescript'
import {expect, test} from 'vitest'

const SRC = new URL('../src/', import.meta.url).pathname

/** Lowest first. A folder imports only those of earlier rows. `.` holds the package's main entry points. */
const LAYERS = [
  ['basics'],
  ['protocol'],
  ['requests'],
  ['streams', 'publishing'],
  ['latest'],
  ['subscriptions'],
  ['client'],
  ['functions', 'lists'],
  ['llm'],
  ['.'],
  ['shared', 'react', 'server', 'testing'],
  ['fetch'],
]

/** Each file of src, with the files that it imports. */
const imports = new Map(globSync('**/*.ts', {cwd: SRC}).map((file) => [file, importsOf(file)]))

test('every folder has a layer', () => {
  expect(new Set([...imports.keys()].map(dirname))).toEqual(new Set(LAYERS.flat()))
})

test('a folder imports only lower folders', () => {
  const violations: string[] = []
  for (const [file, targets] of imports) {
    for (const target of targets) {
      const isAllowed = dirname(target) === dirname(file) || layerOf(target) < layerOf(file)
      if (!isAllowed) violations.push(`${file} imports ${target}`)
    }
  }

  expect(violations).toEqual([])
})

test('no files import one another in a circle', () => {
  const circles: string[] = []
  const visited = new Set<string>()
  const visit = (file: string, path: readonly string[]): void => {
    if (path.includes(file)) circles.push([...path.slice(path.indexOf(file)), file].join(' → '))
    if (visited.has(file)) return

    visited.add(file)
    for (const target of imports.get(file) ?? []) visit(target, [...path, file])
  }
  for (const file of imports.keys()) visit(file, [])

  expect(circles).toEqual([])
})

function importsOf(file: string): string[] {
  const {importedFiles} = ts.preProcessFile(readFileSync(SRC + file, 'utf8'))
  const relative = importedFiles.map(({fileName}) => fileName).filter((name) => name.startsWith('.'))
  return relative.map((name) => join(dirname(file), name).replace(/\.js$/, '.ts'))
}

function layerOf(file: string): number {
  return LAYERS.findIndex((folders) => folders.includes(dirname(file)))
}

// Writes the README of the client's tarball: node readme.js FOLDER [REPOSITORY]
// The pages that it links to are packed with it. Links to other files lead to the repository, or become plain text if
// that has no URL.
import {mkdirSync, readFileSync, writeFileSync} from 'node:fs'
import {dirname, join, relative} from 'node:path'

const [folder, repository] = process.argv.slice(2)

const README = 'clients/ts/README.md'

/** A block of code, which has no links, or a relative link or image: its label, path and anchor. */
const LINK = /```[^]*?```|!?\[([^[\]]*)\]\(([^):#]+)(#[^)]*)?\)/g

const paths = [...readFileSync(README, 'utf8').matchAll(LINK)].map(([, , path]) => path)
const pages = paths.filter((path) => path?.endsWith('.md')).map((path) => join(dirname(README), path))

/** The path of each page in the package. */
const places = new Map(pages.map((page) => [page, join('manual', page)])).set(README, 'README.md')

for (const [page, place] of places) {
  const text = readFileSync(page, 'utf8').replace(LINK, (code, label, path, anchor = '') => {
    if (!path) return code
    const file = join(dirname(page), path)
    // A registry shows the README without the packed pages, so the README prefers the repository.
    const prefersRepository = repository && page === README
    if (places.has(file) && !prefersRepository) return `[${label}](${relative(dirname(place), places.get(file))}${anchor})`
    return repository ? `[${label}](${repository}/blob/HEAD/${file}${anchor})` : label
  })
  mkdirSync(join(folder, dirname(place)), {recursive: true})
  writeFileSync(join(folder, place), text)
}

// What all workers in JavaScript share. bench.py describes how they are driven.
import {createRequire} from 'node:module'
import {createInterface} from 'node:readline'
import {pathToFileURL} from 'node:url'

/** @typedef {(name: string) => Promise<unknown>} Trial */

export const settings = JSON.parse(process.argv[2])

/**
 * Imports a library that the client is compared with. It has no types, so the linters work without installing it.
 * @param {string} name
 */
export const importPeer = (name) => import(name)

/**
 * Imports the client that is installed in the current folder.
 * @param {string} name
 */
const importClient = (name) => import(pathToFileURL(createRequire(`${process.cwd()}/`).resolve(name)).href)

/** @type {typeof import('../../../clients/ts/src/index.js')} */
export const repl = await importClient('@repl-broker/client')
/** @type {typeof import('../../../clients/ts/src/server/index.js')} */
export const replServer = await importClient('@repl-broker/client/server')

/**
 * Sets up the side that the settings name, and runs its trials.
 * @param {Record<string, () => Promise<Trial>>} sides
 */
export async function serve(sides) {
  const trial = await sides[settings.side]()
  console.log('"ready"')
  for await (const name of createInterface(process.stdin)) console.log(JSON.stringify((await trial(name)) ?? null))
  process.exit()
}

/**
 * Calls `work` concurrently for the numbers below `count`.
 * @param {number} count
 * @param {(n: number) => Promise<unknown>} work
 */
export const concurrently = (count, work) => Promise.all(Array.from({length: count}, (_, n) => work(n)))

import type * as core from '../../src/index.js'
import type * as hub from '../../src/shared/hub.js'
import type * as shared from '../../src/shared/index.js'

/** A build of the client. The hub stands in for the shared worker's script, which a process can run only once. */
export type Library = typeof core & typeof shared & typeof hub

/** @param entry The path of the build's `index.js`. */
export async function loadLibrary(entry = '../../src/index.js'): Promise<Library> {
  const load = (file: string): Promise<object> => import(entry.replace(/index\.js$/, file))
  const modules = await Promise.all(['index.js', 'shared/index.js', 'shared/hub.js'].map(load))
  return Object.assign({}, ...modules) as Library
}

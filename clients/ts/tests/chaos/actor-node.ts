/** The actor as a process, which takes commands from its input. */
import {createInterface} from 'node:readline'

import {createClient} from '../../src/index.js'
import {createActor} from './actor.js'

/** What keeps the process alive, but for its input and output. Idle connections of `fetch` don't. */
const leftovers = async (): Promise<string[]> => process.getActiveResourcesInfo().filter((name) => name !== 'PipeWrap')

const act = createActor((options) => createClient(options), leftovers)
createInterface(process.stdin).on('line', (line) => void act(JSON.parse(line)))

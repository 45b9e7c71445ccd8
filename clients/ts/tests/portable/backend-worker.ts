import {runBackend, type Setup} from './backend.js'

/** For `workerd test`. */
export default {
  test: (_: unknown, {setup}: {setup: Setup}): Promise<void> => runBackend(setup),
}

export {resumingFetch} from './resuming-fetch.js'
export {createRuns, type Runs, type RunsOptions} from './runs.js'

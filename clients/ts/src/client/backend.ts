// What only backends need. It is apart from `runtime.ts`, which the modules behind it import.
export {createCombining} from '../publishing/combining.js'

// What only backends need. It is apart from `runtime.ts`, which the modules behind it import.
export {createSharing} from '../publishing/sharing.js'

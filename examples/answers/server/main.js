import {Answers} from './answers.js'
import {createApp} from './app.js'
import {answer} from './model.js'

const {PORT = '8082', HOST = '127.0.0.1', BROKERS = 'http://127.0.0.1:7375'} = process.env

const answers = new Answers(BROKERS.split(','), answer)
// The brokers may still be starting, so retry for a minute.
await answers.prepare({patienceMs: 60_000})
const app = createApp(answers)
app.listen(Number(PORT), HOST, () => console.log(`the page is at http://localhost:${app.address().port}/`))

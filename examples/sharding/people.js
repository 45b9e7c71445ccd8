/** Scripted conversations, by channel. They loop. */
const TALK = {
  tea: [
    ['Grace', 'Is the green one finished?'],
    ['Ken', 'There is a tin behind the coffee.'],
    ['Grace', 'That tin has biscuits in it.'],
    ['Ken', 'It had biscuits in it.'],
  ],
  books: [
    ['Ada', 'What is everybody reading?'],
    ['Edsger', 'The same as last week, more slowly.'],
    ['Radia', 'A history of bridges. The good ones are boring.'],
    ['Ada', 'Put me down for it after you.'],
  ],
  garden: [
    ['Barbara', 'The beans are up.'],
    ['Alan', 'So are the slugs.'],
    ['Barbara', 'I count eleven beans and forty slugs.'],
    ['Alan', 'That is a quorum.'],
  ],
  music: [
    ['Leslie', 'Rehearsal is at seven.'],
    ['Dennis', 'Seven by whose clock?'],
    ['Leslie', 'We start when the drummer does.'],
    ['Dennis', 'Then it is half past.'],
  ],
  trains: [
    ['Katherine', 'Platform 4, not 3.'],
    ['Radia', 'Running, thank you.'],
    ['Katherine', 'It waits for the other one.'],
    ['Radia', 'Both are here now.'],
  ],
  space: [
    ['Katherine', 'Clear sky tonight.'],
    ['Alan', 'I can see Saturn from the roof.'],
    ['Grace', 'Bring the long cable.'],
    ['Alan', 'And a coat.'],
  ],
}

/** The topics of the channels. */
export const CHANNELS = Object.keys(TALK).map((name) => `room:${name}`)

/** Yields the sample messages with their topics, endlessly. */
export function* sampleMessages() {
  for (let n = 0; ; n++) {
    for (const [channel, lines] of Object.entries(TALK)) {
      const [name, text] = lines[n % lines.length]
      yield {topic: `room:${channel}`, value: {name, text}}
    }
  }
}

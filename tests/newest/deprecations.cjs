// Each Node.js process of `make newest` loads this file. It appends a deprecation warning to the file DEPRECATIONS if our
// own code has caused it. The warnings of other packages are their authors' concern.
const {appendFileSync} = require('node:fs')
const {join} = require('node:path')

const CHECKOUT = join(__dirname, '../../')

process.on('warning', ({name, message, stack = ''}) => {
  // The frames of Node.js itself have no absolute path.
  const caller = stack.split('\n').find((line) => /^ +at (.* \()?(file:\/\/)?\//.test(line)) ?? ''
  const isOurs = caller.includes('/@repl-broker/') || (caller.includes(CHECKOUT) && !caller.includes('/node_modules/'))
  if (name === 'DeprecationWarning' && isOurs) appendFileSync(`${process.env.DEPRECATIONS}`, `${message} ${caller.trim()}\n`)
})

// The start page: its commands get the address of this node, and buttons that copy them.

import {HOME} from './api.js'
import {h, write} from './dom.js'

for (const url of document.querySelectorAll('.url')) write(url, HOME)

// Only secure origins have a clipboard.
for (const command of navigator.clipboard ? document.querySelectorAll('pre') : []) {
  const button = h('button', {
    onclick: () => navigator.clipboard.writeText(command.textContent).then(() => write(button, 'Copied')),
    onblur: () => write(button, 'Copy'),
  }, 'Copy')
  command.after(button)
}

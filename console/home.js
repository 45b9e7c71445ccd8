// The start page: its commands get the address of this node, and buttons that copy them.

import {PAGE_NODE_URL} from './api.js'
import {h, setChildren} from './dom.js'

for (const url of document.querySelectorAll('.url')) setChildren(url, PAGE_NODE_URL)

// Only secure origins have a clipboard.
for (const command of navigator.clipboard ? document.querySelectorAll('pre') : []) {
  const button = h('button', {
    onclick: () => navigator.clipboard.writeText(command.textContent).then(() => setChildren(button, 'Copied')),
    onblur: () => setChildren(button, 'Copy'),
  }, 'Copy')
  command.after(button)
}

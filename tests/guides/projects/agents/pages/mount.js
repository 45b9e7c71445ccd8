import {createElement, StrictMode} from 'react'
import {flushSync} from 'react-dom'
import {createRoot} from 'react-dom/client'

/** Renders a chat in Strict Mode, and lets the test replace it with a new instance. */
export function mount(Chat) {
  const root = createRoot(document.querySelector('main'))
  let mounts = 0
  window.remount = () => flushSync(() => root.render(createElement(StrictMode, {key: ++mounts}, createElement(Chat))))
  window.remount()
}

import {startChat} from './chat.js'
import {byId, callApi, showNotice} from './dom.js'
import {unsentKeys} from './outbox.js'

const form = byId('sign-in')

/** Tabs share the session cookie, so all of them reload when it changes. That leaves nothing of the previous user. */
const tabs = new BroadcastChannel('session')
tabs.addEventListener('message', () => location.reload())

function reloadAllTabs() {
  tabs.postMessage('changed')
  location.reload()
}

function enter({user, brokers}) {
  byId('chat').hidden = false
  byId('sign-out').addEventListener('click', () => signOut(user).catch(() => showNotice('Signing out failed. Try again.')))
  startChat(user, brokers)
}

async function signOut(user) {
  const unsent = unsentKeys(user)
  if (unsent.length > 0 && !confirm('Some of your messages are not sent. Discard them, and sign out?')) return
  await callApi('POST', '/sign-out', {})
  for (const key of unsent) localStorage.removeItem(key)
  history.replaceState(null, '', location.pathname)
  reloadAllTabs()
}

form.addEventListener('submit', async (event) => {
  event.preventDefault()
  const errorMessage = form.querySelector('.error-message')
  const {name, password} = Object.fromEntries(new FormData(form))
  try {
    errorMessage.textContent = ''
    await callApi('POST', `/${event.submitter?.value ?? 'sign-in'}`, {name: name.trim(), password})
    reloadAllTabs()
  } catch (error) {
    errorMessage.textContent = error.message
  }
})

callApi('GET', '/session').then(enter, () => (byId('login').hidden = false))

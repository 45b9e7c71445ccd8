import {startChat} from './chat.js'
import {byId, callApi} from './dom.js'

const form = byId('sign-in')

async function enter({user, brokers}) {
  byId('login').hidden = true
  byId('chat').hidden = false
  await startChat(user, brokers)
}

form.addEventListener('submit', async (event) => {
  event.preventDefault()
  const errorMessage = form.querySelector('.error-message')
  const {name, password} = Object.fromEntries(new FormData(form))
  try {
    errorMessage.textContent = ''
    await enter(await callApi('POST', `/${event.submitter?.value ?? 'sign-in'}`, {name, password}))
  } catch (error) {
    errorMessage.textContent = error.message
  }
})

byId('sign-out').addEventListener('click', async () => {
  await callApi('POST', '/sign-out', {})
  location.reload()
})

callApi('GET', '/session').then(enter, () => (byId('login').hidden = false))

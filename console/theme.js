// Light or dark: as the system says, unless the user has chosen. Not a module, so that it runs before the first paint.

{
  const KEY = 'repl.theme'
  const system = matchMedia('(prefers-color-scheme: dark)')
  const {dataset} = document.documentElement
  const button = Object.assign(document.createElement('button'), {id: 'theme', type: 'button'})
  const other = () => (dataset.theme === 'dark' ? 'light' : 'dark')
  const show = () => {
    dataset.theme = localStorage.getItem(KEY) ?? (system.matches ? 'dark' : 'light')
    button.title = button.ariaLabel = `Switch to ${other()} colours`
  }

  button.addEventListener('click', () => {
    localStorage.setItem(KEY, other())
    show()
  })
  system.addEventListener('change', show)
  addEventListener('DOMContentLoaded', () => document.querySelector('.top').append(button))
  show()
}

import {build, type Plugin} from 'esbuild'

/** Bundles a file and its imports into one script. */
export async function bundle(file: string, plugins: Plugin[] = []): Promise<string> {
  const result = await build({
    entryPoints: [new URL(`../../${file}`, import.meta.url).pathname],
    bundle: true,
    format: 'esm',
    target: 'es2022',
    define: {'process.env.NODE_ENV': '"development"'},
    external: ['node:*'],
    plugins,
    write: false,
  })
  return result.outputFiles[0]?.text ?? ''
}

# Prints the records of the failures in the output of `cargo test`.

# These count only if the binary crashes before its list: what a test prints can break such a line, or imitate it.
/^test .* \.\.\. FAILED( <[0-9.]+s>)?$/ { tests[substr($0, 6, index($0, " ... FAILED") - 6)] }
/^thread '.*'.* has overflowed its stack$/ { split($0, parts, "'"); tests[parts[2]] }

/^failures:$/ { split("", tests); is_list = 1; next }
is_list && /^    / { tests[substr($0, 5)]; next }
{ is_list = 0 }

/^error: (doc)?test failed/ {
  for (test in tests) {
    # Rustdoc splits a filter at spaces, so an example is run with the others of its file.
    print test "\t" (split(test, words, " ") > 1 ? words[1] : "--exact\t" test)
  }
  split("", tests)
}

/^  process didn't exit successfully: .*\(signal: / { sub(/.*\(signal: /, ""); print "a test binary has crashed (signal " $0 }

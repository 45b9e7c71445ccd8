package repl

import (
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"
)

var (
	// specialCharacter matches what has a meaning in a name, a pattern or a permission, and control characters.
	specialCharacter = regexp.MustCompile(`[%:*{\p{Cc}]`)

	// reservedName matches the names that belong to the broker, and those that a URL's path would drop.
	reservedName = regexp.MustCompile(`^(\$|repl\.|\.\.?$)`)
)

// TopicName joins levels with colons, and escapes them: TopicName("user", "a:*") is "user:a%3A%2A". So an id stays one
// level, and never acts as a wildcard in a token. If a level is empty, the name is too, and all its uses fail.
func TopicName(levels ...string) string {
	if slices.Contains(levels, "") {
		return ""
	}

	escaped := make([]string, len(levels))
	for i, level := range levels {
		escaped[i] = specialCharacter.ReplaceAllStringFunc(level, percentEncode)
	}

	name := strings.Join(escaped, ":")
	if reservedName.MatchString(name) {
		return percentEncode(name[:1]) + name[1:]
	}
	return name
}

// percentEncode escapes every byte of text.
func percentEncode(text string) string {
	var encoded strings.Builder
	for _, b := range []byte(text) {
		fmt.Fprintf(&encoded, "%%%02X", b)
	}
	return encoded.String()
}

// checkName rejects a name that a path or JSON would change. The broker checks the rest.
func checkName(name string) error {
	if name == "" || name == "." || name == ".." || !utf8.ValidString(name) {
		return fmt.Errorf("%w: %w: %q", ErrRejected, codeInvalidTopicName, name)
	}
	return nil
}

func topicPath(name string) string {
	return "/topics/" + url.PathEscape(name)
}

package repl

import (
	"bytes"
	"cmp"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/rsa"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/golang-jwt/jwt/v5"
)

const (
	secretBytesMin   = 32
	defaultExpiresIn = time.Hour
)

// Claims say who has a token, and what it allows. Permissions are names or patterns, in which {sub} is the Subject.
type Claims struct {
	Subject   string   `json:"-"` // The user's id.
	Publish   []string `json:"publish,omitempty"`
	Subscribe []string `json:"subscribe,omitempty"`
	Manage    []string `json:"manage,omitempty"`   // The topics that it may create and delete.
	Presence  []string `json:"presence,omitempty"` // The users whose online status it may read.
	Data      any      `json:"data,omitempty"`     // What member lists show of the user.
	Service   bool     `json:"service,omitempty"`  // Marks a backend, which may end topics and has no per-user limits. Never give that to a browser.
	Admin     bool     `json:"admin,omitempty"`    // Allows revocations, policies, metrics and the console.

	ExpiresIn        time.Duration `json:"-"` // Default: an hour.
	ID               string        `json:"-"` // Lets you revoke this single token. Default: random.
	Audience, Issuer string        `json:"-"` // For nodes with --token-audience and --token-issuer.
	KeyID            string        `json:"-"` // Selects a key of the nodes' JWKS.
}

// SignToken returns a JWT. The key is the nodes' secret, as a string or as the bytes of --token-secret-file,
// or else an [ed25519.PrivateKey], an [*ecdsa.PrivateKey] on P-256, or an [*rsa.PrivateKey].
func SignToken(key any, claims Claims) (string, error) {
	method, signingKey, err := parseKey(key)
	if err != nil {
		return "", err
	}

	permissions := slices.Concat(claims.Publish, claims.Subscribe, claims.Manage, claims.Presence)
	if slices.Contains(permissions, "") {
		return "", errors.New("repl: a permission is empty, perhaps because an id in TopicName is")
	}

	token := jwt.NewWithClaims(method, jwtClaims(claims, time.Now()))
	if claims.KeyID != "" {
		token.Header["kid"] = claims.KeyID
	}
	return token.SignedString(signingKey)
}

// jwtClaims returns the payload of a token.
func jwtClaims(claims Claims, issuedAt time.Time) jwt.MapClaims {
	expiresAt := issuedAt.Add(cmp.Or(claims.ExpiresIn, defaultExpiresIn))
	payload := jwt.MapClaims{
		"jti":  cmp.Or(claims.ID, rand.Text()),
		"iat":  issuedAt.Unix(),
		"exp":  expiresAt.Unix(),
		"repl": &claims,
	}

	if claims.Subject != "" {
		payload["sub"] = claims.Subject
	}
	if claims.Audience != "" {
		payload["aud"] = claims.Audience
	}
	if claims.Issuer != "" {
		payload["iss"] = claims.Issuer
	}
	return payload
}

// parseKey returns the signing method for a key, and the key in the form that this method takes.
func parseKey(key any) (jwt.SigningMethod, any, error) {
	switch key := key.(type) {
	case string:
		return parseKey([]byte(trimQuotes(key)))
	case []byte:
		secret, err := parseSecret(key)
		if err != nil {
			return nil, nil, err
		}
		return jwt.SigningMethodHS256, secret, nil
	case ed25519.PrivateKey:
		return jwt.SigningMethodEdDSA, key, nil
	case *ecdsa.PrivateKey:
		return jwt.SigningMethodES256, key, nil
	case *rsa.PrivateKey:
		return jwt.SigningMethodRS256, key, nil
	default:
		return nil, nil, fmt.Errorf("repl: a %T is neither a secret nor a private key", key)
	}
}

// parseSecret reads a secret as a node does: without a byte order mark, and without surrounding white space.
func parseSecret(text []byte) ([]byte, error) {
	secret := bytes.TrimPrefix(text, []byte("\uFEFF"))
	secret = bytes.Trim(secret, " \t\n\f\r")

	isPEM := bytes.HasPrefix(secret, []byte("-----"))
	if isPEM || len(secret) < secretBytesMin {
		return nil, errors.New("repl: a secret needs 32 bytes or more, and a key in PEM format must be parsed first")
	}
	return secret, nil
}

// trimQuotes removes the quotes that some tools leave around the value of an environment variable, as a node does.
func trimQuotes(text string) string {
	if len(text) < 2 {
		return text
	}
	for _, quote := range []string{`"`, `'`} {
		if strings.HasPrefix(text, quote) && strings.HasSuffix(text, quote) {
			return text[1 : len(text)-1]
		}
	}
	return text
}

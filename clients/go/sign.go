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
	"maps"
	"slices"
	"time"

	"github.com/golang-jwt/jwt/v5"
)

// Claims say who has a token, and what it allows. Permissions are names or patterns, in which {sub} is the Subject.
type Claims struct {
	Subject   string   `json:"-"` // The user's id. A token without one counts as a backend's.
	Publish   []string `json:"publish,omitempty"`
	Subscribe []string `json:"subscribe,omitempty"`
	Manage    []string `json:"manage,omitempty"`   // The topics that it may create and delete.
	Presence  []string `json:"presence,omitempty"` // The users whose online status it may read.
	Data      any      `json:"data,omitempty"`     // What member lists show of the user.
	Service   bool     `json:"service,omitempty"`  // Lifts the limits for each user. Never give that to a browser.
	Admin     bool     `json:"admin,omitempty"`    // Allows revocations, policies, metrics and the console.

	ExpiresIn        time.Duration `json:"-"` // Default: an hour.
	ID               string        `json:"-"` // Lets you revoke this single token. Default: random.
	Audience, Issuer string        `json:"-"` // For nodes with --token-audience and --token-issuer.
	KeyID            string        `json:"-"` // Selects a key of the nodes' JWKS.
}

// SignToken returns a JWT. The key is the nodes' secret, as a string or as the bytes of --token-secret-file,
// or else an [ed25519.PrivateKey], an [*ecdsa.PrivateKey] on P-256, or an [*rsa.PrivateKey].
func SignToken(key any, claims Claims) (string, error) {
	var method jwt.SigningMethod
	switch given := key.(type) {
	case string:
		// A node removes the quotes that some tools leave around the value of a variable.
		if last := len(given) - 1; last > 0 && given[0] == given[last] && (given[0] == '"' || given[0] == '\'') {
			given = given[1:last]
		}
		return SignToken([]byte(given), claims)
	case []byte:
		// A node reads its secret in the same way.
		secret := bytes.Trim(bytes.TrimPrefix(given, []byte("\uFEFF")), " \t\n\f\r")
		if len(secret) < 32 || bytes.HasPrefix(secret, []byte("-----")) {
			return "", errors.New("repl: a secret needs 32 bytes or more, and a key in PEM format must be parsed first")
		}
		method, key = jwt.SigningMethodHS256, secret
	case ed25519.PrivateKey:
		method = jwt.SigningMethodEdDSA
	case *ecdsa.PrivateKey:
		method = jwt.SigningMethodES256
	case *rsa.PrivateKey:
		method = jwt.SigningMethodRS256
	default:
		return "", fmt.Errorf("repl: a %T is neither a secret nor a private key", key)
	}
	if slices.Contains(slices.Concat(claims.Publish, claims.Subscribe, claims.Manage, claims.Presence), "") {
		return "", errors.New("repl: a permission is empty, perhaps because an id in TopicName is")
	}

	now := time.Now()
	token := jwt.NewWithClaims(method, withoutEmpty(jwt.MapClaims{
		"sub": claims.Subject, "aud": claims.Audience, "iss": claims.Issuer, "jti": cmp.Or(claims.ID, rand.Text()),
		"iat": now.Unix(), "exp": now.Add(cmp.Or(claims.ExpiresIn, time.Hour)).Unix(), "repl": &claims,
	}))
	maps.Copy(token.Header, withoutEmpty(jwt.MapClaims{"kid": claims.KeyID}))
	return token.SignedString(key)
}

func withoutEmpty(claims jwt.MapClaims) jwt.MapClaims {
	maps.DeleteFunc(claims, func(_ string, value any) bool { return value == "" })
	return claims
}

package repl

import (
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/json/v2"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"
)

func TestTokens(t *testing.T) {
	t.Parallel()
	node, ctx := startSecureNode(t, "--auto-create"), limited(t)
	as := func(token func(context.Context) (string, error)) *Client {
		return connect(t, Config{URLs: []string{node.URL}, Token: token})
	}

	t.Run("a secret is read as the node reads it", func(t *testing.T) {
		for _, key := range []any{secret, `"` + secret + `"`, []byte("\uFEFF" + secret + "\r\n")} {
			publishValues(t, as(func(context.Context) (string, error) { return SignToken(key, backend) }), "a", 1)
		}
	})

	t.Run("a permission that is granted after a rejection works at once", func(t *testing.T) {
		claims := Claims{Subject: "ada", Publish: []string{"user:{sub}"}, Presence: []string{"*"}, Data: map[string]string{"name": "Ada"}}
		client := as(func(context.Context) (string, error) { return SignToken(secret, claims) })
		expect(t, publishTogether(t, client, NewMessage{Topic: "user:ada"}, NewMessage{Topic: "user:bob"}), "[1 topic-not-found]")
		claims.Publish = []string{"user:*"}
		publishValues(t, client, "user:bob", 1)
	})

	t.Run("a subscription outlasts its token", func(t *testing.T) {
		writer := as(signer(backend))
		var fetches atomic.Int64
		reader := as(func(context.Context) (string, error) {
			if fetches.Add(1) == 1 {
				return SignToken(secret, Claims{Subject: "bob", ID: "first", Subscribe: []string{"news"}})
			}
			return SignToken(secret, backend)
		})
		publishValues(t, writer, "news", 1)
		var values []string
		for m, err := range reader.Subscribe(ctx, fromEarliest("news")) {
			check(t, err)
			if values = append(values, string(m.Value)); len(values) == 2 {
				break
			}
			check(t, as(signer(Claims{Admin: true})).call(ctx, func(a *attempt) error {
				return a.fetchNoContent(request{
					method:      "POST",
					target:      "/revocations",
					contentType: "application/json",
					body:        []byte(`{"token": "first"}`),
				})
			}))
			publishValues(t, writer, "news", 2)
		}
		expect(t, []any{values, fetches.Load()}, "[[1 2] 2]")
	})

	t.Run("an expired token is rejected", func(t *testing.T) {
		_, err := as(signer(Claims{Publish: []string{"a"}, ExpiresIn: -time.Hour})).Publish(ctx, "a", 1)
		expect(t, errors.Is(err, Code("invalid-token")), true)
	})
}

func TestANodeAcceptsEachKindOfPrivateKey(t *testing.T) {
	t.Parallel()
	_, edwards, _ := ed25519.GenerateKey(nil)
	for _, key := range []crypto.Signer{edwards, must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader)), must(rsa.GenerateKey(rand.Reader, 2048))} {
		file := filepath.Join(t.TempDir(), "key.pem")
		check(t, os.WriteFile(file, pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: must(x509.MarshalPKIXPublicKey(key.Public()))}), 0o600))
		node := startNode(t, "--auto-create", "--token-key-file", file, "--token-audience=repl", "--token-issuer=shop")
		token := func(context.Context) (string, error) {
			return SignToken(key, Claims{Publish: []string{"a"}, Audience: "repl", Issuer: "shop"})
		}
		publishValues(t, connect(t, Config{URLs: []string{node.URL}, Token: token}), "a", 1)
	}
}

func TestAMistakenKeyOrAnEmptyIDSignsNothing(t *testing.T) {
	for _, key := range []any{"", "short", "-----BEGIN PRIVATE KEY-----\n" + secret, nil, 7} {
		if _, err := SignToken(key, backend); err == nil {
			t.Errorf("%q signs", key)
		}
	}
	if _, err := SignToken(secret, Claims{Subscribe: []string{TopicName("user", "")}}); err == nil {
		t.Error("an empty id is granted")
	}
}

func TestTopicNamesAreThoseOfTheOtherClients(t *testing.T) {
	var cases map[string][]any
	check(t, json.Unmarshal(must(os.ReadFile("../ts/tests/support/topic-names.json")), &cases))
	for name, ids := range cases {
		var levels []string
		for _, id := range ids {
			levels = append(levels, fmt.Sprint(id))
		}
		expect(t, TopicName(levels...), name)
	}
}

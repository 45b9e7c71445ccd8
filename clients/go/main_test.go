package repl

import (
	"cmp"
	"context"
	"encoding/json/v2"
	"errors"
	"flag"
	"fmt"
	"io"
	"iter"
	"log/slog"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/pprof"
	"strings"
	"testing"
	"time"
)

const (
	secret = "0123456789abcdef0123456789abcdef"
	// Only a test that fails waits so long.
	waitMax = 2 * time.Minute
)

var backend = Claims{Service: true, Publish: []string{"**"}, Subscribe: []string{"**"}, Manage: []string{"**"}}

// TestMain fails if a goroutine of a client or of its connections outlives the tests.
func TestMain(m *testing.M) {
	status := runWithNode(m)
	var stacks strings.Builder
	hasLeak := func() bool {
		stacks.Reset()
		pprof.Lookup("goroutine").WriteTo(&stacks, 2)
		return strings.Contains(stacks.String(), "net/http") || strings.Contains(stacks.String(), "go.(*")
	}
	if status == 0 && !eventually(func() bool { return !hasLeak() }) {
		fmt.Print("goroutines have leaked:\n", stacks.String())
		status = 1
	}
	os.Exit(status)
}

// runWithNode gives the examples their broker. The fuzzer's processes need none, and may be killed.
func runWithNode(m *testing.M) int {
	if flag.Parse(); flag.Lookup("test.fuzz").Value.String() == "" {
		folder := must(os.MkdirTemp("", "repl-go-"))
		defer os.RemoveAll(folder)
		n := must(launch(folder, os.Stderr, "--auto-create"))
		defer n.kill()
		os.Setenv("REPL_SERVER", n.URL)
	}
	return m.Run()
}

func eventually(condition func() bool) bool {
	for deadline := time.Now().Add(waitMax); !condition(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			return false
		}
	}
	return true
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// expect compares the printed forms.
func expect(t testing.TB, got, want any) {
	t.Helper()
	if fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("got %.2000v, want %.2000v", fmt.Sprint(got), fmt.Sprint(want))
	}
}

func program() string {
	return must(filepath.Abs(cmp.Or(os.Getenv("PROGRAM"), "../../target/debug/repl")))
}

// A node is a real process.
type node struct {
	URL     string `json:"url"`
	Peer    string `json:"peer"`
	command *exec.Cmd
}

func launch(folder string, log io.Writer, flags ...string) (*node, error) {
	ready := filepath.Join(folder, "ready")
	flags = append(flags, "--listen=127.0.0.1:0", "--peer-listen=127.0.0.1:0", "--publish-timeout=1m", "--log-level=error")
	n := &node{command: exec.Command(program(), append(flags, "--data-dir", filepath.Join(folder, "data"), "--ready-file", ready)...)}
	n.command.Stderr = log
	if err := n.command.Start(); err != nil {
		return nil, err
	}
	if !eventually(func() bool { text, _ := os.ReadFile(ready); return json.Unmarshal(text, n) == nil }) {
		n.kill()
		return nil, errors.New("the node has not started")
	}
	return n, nil
}

func (n *node) kill() {
	n.command.Process.Kill()
	n.command.Wait()
}

func startNode(t testing.TB, flags ...string) *node {
	t.Helper()
	n, err := launch(t.TempDir(), t.Output(), flags...)
	check(t, err)
	t.Cleanup(n.kill)
	return n
}

func startSecureNode(t testing.TB, flags ...string) *node {
	t.Helper()
	file := filepath.Join(t.TempDir(), "secret")
	check(t, os.WriteFile(file, []byte(secret+"\n"), 0o600))
	return startNode(t, append(flags, "--token-secret-file", file)...)
}

func connect(t testing.TB, config Config) *Client {
	config.Logger = slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelDebug}))
	client := must(New(config))
	t.Cleanup(client.Close)
	return client
}

func (n *node) connect(t testing.TB) *Client { return connect(t, Config{URLs: []string{n.URL}}) }

// through returns a client whose requests pass a proxy, which sends them on with forward.
func (n *node) through(t testing.TB, proxy func(r *http.Request, forward roundTrip) (*http.Response, error)) *Client {
	transport := &http.Transport{DisableKeepAlives: true}
	proxied := roundTrip(func(r *http.Request) (*http.Response, error) { return proxy(r, transport.RoundTrip) })
	return connect(t, Config{URLs: []string{n.URL}, HTTPClient: &http.Client{Transport: proxied}})
}

type roundTrip func(*http.Request) (*http.Response, error)

func (f roundTrip) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

func signer(claims Claims) func(context.Context) (string, error) {
	return func(context.Context) (string, error) { return SignToken(secret, claims) }
}

func limited(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), waitMax)
	t.Cleanup(cancel)
	return ctx
}

func fromEarliest(topics ...string) Subscription {
	return Subscription{Topics: topics, After: Earliest}
}

// take returns the next items of a subscription: values as JSON, gaps by their reason, and other errors as text.
func take(messages iter.Seq2[*Message, error], count int) (items []string) {
	for message, err := range messages {
		switch err := err.(type) {
		case nil:
			items = append(items, string(message.Value))
		case *GapError:
			items = append(items, "gap:"+err.Reason)
		default:
			items = append(items, err.Error())
		}
		if len(items) == count {
			break
		}
	}
	return items
}

func publishValues(t testing.TB, client *Client, topic string, values ...any) (last Ack) {
	t.Helper()
	for _, value := range values {
		var err error
		last, err = client.Publish(limited(t), topic, value)
		check(t, err)
	}
	return last
}

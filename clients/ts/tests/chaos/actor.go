// An application that uses the Go client as it is told. See protocol.ts. It is built within the client's module.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"runtime/pprof"
	"strings"
	"sync"
	"time"

	repl "repl-broker/clients/go"
)

type setup struct {
	URLs         []string
	Application  string
	ChecksStatus bool
	PatienceMs   milliseconds
}

type call struct {
	ID                                     int
	Kind, Topic, Match, From, BlockedValue string
	LastSeq                                int64
	Values                                 []struct {
		WaitMs milliseconds
		Value  string
	}
	Cancel *struct{ Ms milliseconds }
}

type milliseconds int64

func (ms milliseconds) duration() time.Duration { return time.Duration(ms) * time.Millisecond }

type object = map[string]any

var output sync.Mutex

func report(what object) {
	output.Lock()
	defer output.Unlock()
	json.NewEncoder(os.Stdout).Encode(what)
}

func main() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	var client *repl.Client
	var patience time.Duration

	for commands := json.NewDecoder(os.Stdin); ; {
		var line json.RawMessage
		if commands.Decode(&line) != nil {
			return
		}
		var command struct {
			Setup *setup
			Call  *call
		}
		switch err := json.Unmarshal(line, &command); {
		case string(line) == `"stop"`:
			stop()
		case string(line) == `"count"`:
			client.Close()
			report(object{"leftovers": leftovers()})
		case err != nil:
			panic(err)
		case command.Setup != nil:
			logger := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug}))
			if client, err = repl.New(repl.Config{URLs: command.Setup.URLs, Token: command.Setup.token, Logger: logger}); err != nil {
				panic(err)
			}
			patience = command.Setup.PatienceMs.duration()
		default:
			go command.Call.run(ctx, client, patience)
		}
	}
}

func (s *setup) token(ctx context.Context) (string, error) {
	request, _ := http.NewRequestWithContext(ctx, "GET", s.Application+"/token", nil)
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	if s.ChecksStatus && response.StatusCode >= 300 {
		return "", errors.New("the application answers " + response.Status)
	}
	body, err := io.ReadAll(response.Body)
	return string(body), err
}

func (c *call) run(ctx context.Context, client *repl.Client, patience time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	if c.Cancel != nil {
		time.AfterFunc(c.Cancel.Ms.duration(), cancel)
	}

	perform := c.publish
	if c.Kind == "subscribe" {
		perform = c.subscribe
	}
	switch err := perform(ctx, client); {
	case err == nil:
		report(object{"call": c.ID, "end": "done"})
	case errors.Is(err, context.Canceled) && ctx.Err() != nil:
		report(object{"call": c.ID, "end": "cancelled"})
	default:
		report(object{"call": c.ID, "end": "failed", "error": describe(err)})
	}
}

func (c *call) subscribe(ctx context.Context, client *repl.Client) error {
	subscription := repl.Subscription{Topics: []string{c.Topic}, After: c.From}
	if c.Match != "" {
		subscription = repl.Subscription{Patterns: []string{c.Match}, After: c.From}
	}
	messages := client.Subscribe(ctx, subscription)
	report(object{"call": c.ID, "subscribed": true})

	for message, err := range messages {
		if _, isGap := errors.AsType[*repl.GapError](err); isGap {
			report(object{"call": c.ID, "gap": true})
			continue
		}
		if err != nil {
			return err
		}
		report(object{"call": c.ID, "message": object{"seq": message.Seq, "value": message.Value}})
		if message.Seq == c.LastSeq {
			break
		}
	}
	return nil
}

// publish has a goroutine for each value, so that bursts share requests.
func (c *call) publish(ctx context.Context, client *repl.Client) error {
	errs := make([]error, len(c.Values))
	var publishes sync.WaitGroup
	for i, each := range c.Values {
		select {
		case <-time.After(each.WaitMs.duration()):
		case <-ctx.Done():
		}
		publishes.Go(func() {
			switch ack, err := client.Publish(ctx, c.Topic, each.Value); {
			case err == nil:
				report(object{"call": c.ID, "acknowledged": object{"seq": ack.Seq, "value": each.Value}})
			case each.Value == c.BlockedValue && errors.Is(err, repl.ErrRejected):
				report(object{"call": c.ID, "error": describe(err)})
			default:
				errs[i] = err
			}
		})
	}
	publishes.Wait()
	return errors.Join(errs...)
}

func describe(err error) object {
	if failure, ok := errors.AsType[*repl.Error](err); ok {
		return object{"code": failure.Code, "status": failure.Status, "text": err.Error()}
	}
	return object{"text": err.Error()}
}

// leftovers are the goroutines besides this one, and the sockets besides the standard streams.
func leftovers() []string {
	var stacks strings.Builder
	pprof.Lookup("goroutine").WriteTo(&stacks, 2)
	found := strings.Split(stacks.String(), "\n\n")[1:]

	paths, _ := filepath.Glob("/proc/self/fd/*")
	for _, path := range paths {
		name := filepath.Base(path)
		if target, _ := os.Readlink(path); strings.HasPrefix(target, "socket:") && name != "0" && name != "1" && name != "2" {
			found = append(found, fmt.Sprint("the ", target))
		}
	}
	return found
}

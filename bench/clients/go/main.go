// The worker for both sides of the job `go`. bench.py describes how it is driven.
package main

import (
	"bufio"
	"context"
	"encoding/json/v2"
	"fmt"
	"os"
	"strconv"
	"sync"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	repl "repl-broker/clients/go"
)

type value struct {
	User string `json:"user"`
	Text string `json:"text"`
}

var settings struct {
	Side, URL     string
	Topics, Count int
	Value         value
}

var ctx = context.Background()

// A trial returns the characters of text that it has read.
type trial func() int

func main() {
	check(json.Unmarshal([]byte(os.Args[1]), &settings, json.MatchCaseInsensitiveNames(true)))
	run := map[string]func() trial{
		"publish_repl": publishRepl, "publish_nats": publishNats, "read_repl": readRepl, "read_nats": readNats,
	}[settings.Side]()
	fmt.Println(`"ready"`)
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		fmt.Println(run())
	}
}

func publishRepl() trial {
	client := must(repl.New(repl.Config{URLs: []string{settings.URL}}))
	return inBursts(func(n string) { must(client.Publish(ctx, "user:"+n, settings.Value)) })
}

func publishNats() trial {
	stream := must(jetstream.New(must(nats.Connect(settings.URL))))
	return inBursts(func(n string) { must(stream.Publish(ctx, "user."+n, must(json.Marshal(settings.Value)))) })
}

// inBursts publishes from a goroutine for each topic, as a server's handlers do.
func inBursts(publish func(n string)) trial {
	return func() int {
		for range settings.Count / settings.Topics {
			var calls sync.WaitGroup
			for n := range settings.Topics {
				calls.Go(func() { publish(strconv.Itoa(n)) })
			}
			calls.Wait()
		}
		return 0
	}
}

func readRepl() trial {
	client := must(repl.New(repl.Config{URLs: []string{settings.URL}}))
	return func() (characters int) {
		left := settings.Count
		for message, err := range client.Subscribe(ctx, repl.Subscription{Patterns: []string{"user:*"}, After: repl.Earliest}) {
			var v value
			check(must(message, err).Decode(&v))
			characters += len(v.Text)
			if left--; left == 0 {
				break
			}
		}
		return characters
	}
}

// readNats has an ordered consumer, which like a subscription sends no acknowledgements.
func readNats() trial {
	stream := must(jetstream.New(must(nats.Connect(settings.URL))))
	return func() (characters int) {
		messages := must(must(stream.OrderedConsumer(ctx, "users", jetstream.OrderedConsumerConfig{})).Messages())
		defer messages.Stop()
		for range settings.Count {
			var v value
			check(json.Unmarshal(must(messages.Next()).Data(), &v))
			characters += len(v.Text)
		}
		return characters
	}
}

func must[T any](result T, err error) T {
	check(err)
	return result
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

package repl_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"

	repl "repl-broker/clients/go"
)

// The examples need `repl --auto-create` at the URL in REPL_SERVER.
func Example() {
	ctx := context.Background()
	client, err := repl.New(repl.Config{URLs: []string{os.Getenv("REPL_SERVER")}})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	// The subscription starts here, so it gets what is published before its loop begins.
	messages := client.Subscribe(ctx, repl.Subscription{Topics: []string{"progress"}})
	_, err = client.PublishAll(ctx,
		repl.NewMessage{Topic: "progress", Value: 50},
		repl.NewMessage{Topic: "progress", Value: 100, End: true})
	if err != nil {
		log.Fatal(err)
	}

	for message, err := range messages {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(message.Seq, message.Value)
	}
	// Output:
	// 1 50
	// 2 100
}

func ExampleError() {
	client, err := repl.New(repl.Config{URLs: []string{os.Getenv("REPL_SERVER")}})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	err = client.DeleteTopic(context.Background(), "missing")
	if failure, ok := errors.AsType[*repl.Error](err); ok {
		fmt.Println(failure.Status, errors.Is(err, repl.ErrRejected), errors.Is(err, repl.ErrTopicNotFound))
	}
	// Output: 404 true true
}

func ExampleTopicName() {
	fmt.Println(repl.TopicName("user", "a:*"))
	// Output: user:a%3A%2A
}

// Plays go-redis as run.py plays the clients for Python.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

var ctx = context.Background()

var increment = redis.NewScript("return redis.call('INCR', KEYS[1])")

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func connect(mode, address string) *redis.Client {
	options := &redis.Options{Addr: address}
	options.Username, options.Password, _ = strings.Cut(os.Getenv("LOGIN"), ":")
	if ca := os.Getenv("CA"); ca != "" {
		options.TLSConfig = &tls.Config{RootCAs: x509.NewCertPool()}
		options.TLSConfig.RootCAs.AppendCertsFromPEM(must(os.ReadFile(ca)))
	}
	switch {
	case os.Getenv("SETTINGS") == "default":
	case mode == "session" || mode == "outage":
		// On a busy machine, a long pipeline takes long. Only a reply may make it repeat one.
		options.ReadTimeout = time.Minute
	default:
		options.ReadTimeout = 5 * time.Second
		options.MaxRetries = -1
	}
	return redis.NewClient(options)
}

func show(commands ...redis.Cmder) {
	for _, command := range commands {
		if err := command.Err(); err != nil && err != redis.Nil {
			fmt.Printf("%v\n    error: %v\n", command.Args(), err)
		} else {
			fmt.Printf("%v\n    %v\n", command.Args(), command)
		}
	}
}

// Adds one to a counter by WATCH. `meanwhile` runs before EXEC.
func watched(c *redis.Client, key string, meanwhile func()) (number int, err error) {
	err = c.Watch(ctx, func(tx *redis.Tx) error {
		before, err := tx.Get(ctx, key).Int()
		if err != nil && err != redis.Nil {
			return err
		}
		number = before + 1
		meanwhile()
		_, err = tx.TxPipelined(ctx, func(p redis.Pipeliner) error {
			return p.Set(ctx, key, number, 0).Err()
		})
		return err
	}, key)
	return number, err
}

func session(c *redis.Client) {
	show(c.Ping(ctx), c.Get(ctx, "a"), c.Set(ctx, "a", "text", time.Hour), c.SetNX(ctx, "a", 1, 0))
	show(c.Persist(ctx, "a"), c.TTL(ctx, "a"), c.MGet(ctx, "a", "b"), c.Keys(ctx, "*"))
	show(c.HSet(ctx, "h", "f", 1), c.HIncrByFloat(ctx, "h", "f", 0.5), c.HGetAll(ctx, "h"))
	fmt.Println("# error")
	show(c.Incr(ctx, "a"))
	fmt.Printf("a script\n    %v\n", must(increment.Run(ctx, c, []string{"n"}).Int()))
	for _, key := range []string{"other", "n"} {
		number, err := watched(c, "n", func() { c.Incr(ctx, key) })
		fmt.Printf("WATCH n, while %s changes\n    %v %v\n", key, number, err)
	}
	// Neither the requests nor the replies fit into the sockets.
	value := strings.Repeat("v", 10_000)
	p := c.Pipeline()
	for i := 0; i < 1000; i++ {
		p.Set(ctx, "large", value, 0)
		p.Get(ctx, "large")
	}
	fmt.Printf("a long pipeline\n    %v replies\n", len(must(p.Exec(ctx))))
}

func rounds(c *redis.Client) {
	for {
		if _, err := os.Stat(os.Getenv("UNTIL")); err == nil {
			return
		}
		p := c.Pipeline()
		first := p.Incr(ctx, "go-redis:first")
		second := p.Incr(ctx, "go-redis:second")
		must(p.Exec(ctx))
		scripted := must(increment.Run(ctx, c, []string{"go-redis:scripted"}).Int())
		number, err := 0, error(redis.TxFailedErr)
		for err == redis.TxFailedErr {
			number, err = watched(c, "go-redis:watched", func() {})
		}
		fmt.Println(first.Val(), second.Val(), scripted, must(number, err))
	}
}

// Prints each counter's key with its reply.
func outage(c *redis.Client) {
	p := c.Pipeline()
	for i := 0; i < 3000; i++ {
		p.Incr(ctx, fmt.Sprint("outage:", i))
	}
	commands, _ := p.Exec(ctx)
	for _, command := range commands {
		fmt.Println(command.Args()[1], command)
	}
}

func main() {
	mode := os.Args[2]
	c := connect(mode, os.Args[3]+":"+os.Args[4])
	switch mode {
	case "session":
		session(c)
	case "rounds":
		rounds(c)
	case "outage":
		outage(c)
	case "cut":
		c.Incr(ctx, os.Getenv("KEY"))
	case "failure":
		if err := c.Get(ctx, "k").Err(); err == nil || err == redis.Nil {
			fmt.Println("misses")
		} else {
			fmt.Println("fails")
		}
	default:
		log.Fatal("unknown mode ", mode)
	}
}

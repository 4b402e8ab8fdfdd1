// go-redis through Sentinel: pipelines of INCR, on several connections of one pool.
package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

const length = 2

func main() {
	password := os.Getenv("PASSWORD")
	options := redis.FailoverOptions{MasterName: "mymaster", Password: password, SentinelPassword: password}
	// On a busy machine, a slow answer must not make it repeat a pipeline.
	options.ReadTimeout = time.Minute
	for _, port := range strings.Fields(os.Getenv("SENTINELS")) {
		options.SentinelAddrs = append(options.SentinelAddrs, os.Getenv("HOST")+":"+port)
	}
	if authority := os.Getenv("CA"); authority != "" {
		os.Setenv("SSL_CERT_FILE", authority)
		options.TLSConfig = &tls.Config{}
	}
	client := redis.NewFailoverClient(&options)
	go count(client)
	go count(client)
	count(client)
}

func count(client *redis.Client) {
	ctx := context.Background()
	for {
		pipeline := client.Pipeline()
		for i := 0; i < length; i++ {
			pipeline.Incr(ctx, "go-redis")
		}
		replies, err := pipeline.Exec(ctx)
		if err != nil {
			log.Fatal(err)
		}
		for _, reply := range replies {
			fmt.Println("did", reply.(*redis.IntCmd).Val())
		}
		time.Sleep(10 * time.Millisecond)
	}
}

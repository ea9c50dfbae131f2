// Moves an amount from one account to another: transfer FROM TO AMOUNT
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"

	sidelock "sidelock.dev/go"
)

func main() {
	amount, err := strconv.Atoi(os.Args[3])
	if err == nil {
		err = transfer(os.Args[1], os.Args[2], amount)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	fmt.Println("moved", amount)
}

func transfer(source, target string, amount int) error {
	lock, err := sidelock.New("").Lock(context.Background(), sidelock.Request{
		Locks: []sidelock.LockSpec{{Name: source}, {Name: target}},
		Wait:  30 * time.Second,
	})
	if err != nil {
		return err
	}
	defer lock.Release()
	var lines strings.Builder
	for _, change := range []struct {
		name string
		by   int
	}{{source, -amount}, {target, amount}} {
		text, err := ask(lock.Context(), "GET", fmt.Sprintf("/%s?token=%d", change.name, lock.Tokens[change.name]), "")
		if err != nil {
			return err
		}
		value, err := strconv.Atoi(text)
		if err != nil {
			return err
		}
		fmt.Fprintln(&lines, change.name, lock.Tokens[change.name], value+change.by)
	}
	_, err = ask(lock.Context(), "POST", "", lines.String()) // both, or none
	return err
}

// ask calls the store. Its context is the lock's: a loss ends the call.
func ask(ctx context.Context, method, path, body string) (string, error) {
	request, err := http.NewRequestWithContext(ctx, method, os.Getenv("STORE")+path, strings.NewReader(body))
	if err != nil {
		return "", err
	}
	answer, err := http.DefaultClient.Do(request)
	if err != nil {
		return "", err
	}
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	if err == nil && answer.StatusCode != http.StatusOK {
		err = errors.New("refused: " + string(text))
	}
	return string(text), err
}

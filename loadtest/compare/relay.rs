//! lockbench's delay proxy as a program: `relay HOST:PORT ONE_WAY_MS`. Prints its own address, and runs until its input ends.

use std::error::Error;
use std::time::Duration;
use std::{env, io};

#[path = "../src/peers/delay_proxy.rs"]
mod delay_proxy;

fn main() -> Result<(), Box<dyn Error>> {
    let [_, target, one_way_ms] = &env::args().collect::<Vec<_>>()[..] else {
        return Err("usage: relay HOST:PORT ONE_WAY_MS".into());
    };
    let one_way = Duration::from_millis(one_way_ms.parse()?);
    println!("{}", delay_proxy::start_for_url(target, one_way)?);
    io::copy(&mut io::stdin(), &mut io::sink())?;
    Ok(())
}

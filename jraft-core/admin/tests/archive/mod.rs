//! Archives groups, and restores them. Only `commands` runs the program, in real time.

mod apps;
mod commands;
mod damage;
mod histories;
mod instants;
mod retention;
mod sample;
mod site;
mod store;

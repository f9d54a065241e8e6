//! A node with a history: clients that never say goodbye, forged packets, and days that pass.

mod connection;
mod ended;
mod forged;
mod month;
mod shortage;
